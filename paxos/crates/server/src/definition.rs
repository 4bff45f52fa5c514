//! Everything that a service's author has said about its nodes.

use axum::Router;
use futures_util::future::BoxFuture;
use paxos::{Group, metrics::Exposition};

use crate::{
    common::Program,
    state::{Import, Open},
};

pub(crate) type Routes<R> = Box<dyn FnOnce(R) -> Router + Send>;
pub(crate) type Task<R> = Box<dyn FnOnce(R, Group) -> BoxFuture<'static, ()> + Send>;
type Metrics<R> = Box<dyn Fn(&R, &mut Exposition) + Send + Sync>;

pub(crate) struct Definition<R> {
    pub(crate) program: Program,
    pub(crate) version: &'static str,
    pub(crate) open: Open<R>,
    pub(crate) import: Option<Import<R>>,
    pub(crate) routes: Vec<Routes<R>>,
    pub(crate) tasks: Vec<Task<R>>,
    pub(crate) metrics: Vec<Metrics<R>>,
}
