//! A service whose state is in a key-value engine (feature `kv`); see `paxos/book/library/key-value.md`.

use std::{fmt, sync::Arc};

use axum::http::StatusCode;
use paxos::{
    internal::service::MachineExt as _,
    service::{Machine, Replica},
    sessions::Limits,
};
use paxos_backends::internal::Selection;
pub use paxos_backends::kv::*;

use crate::{
    http_error::HttpError,
    server::{Contents, Server},
    service::{
        directory::DataDir,
        state::{Opened, State},
    },
};

impl<S: KvService> Server<Replica<KvMachine<S>>> {
    /// A service whose state is in a key-value engine. The program also gets `serve --state-engine` and `serve --import`.
    pub fn key_value(name: &'static str, _service: S) -> Self {
        let mut server = Self::new(name, Arc::new(|data| selection(data)?.open(&data.state()).map(opened)));
        if let Contents::Service(State::Single { import, .. }) = &mut server.contents {
            *import =
                Some(Arc::new(|source, data| selection(data)?.import(source, &data.state()).map(opened)));
        }
        server.find_engine =
            Some(|plugins, name| Ok(Selection { plugins, engine: None, has_peers: false }.find(name)?.name));
        server
    }
}

fn selection(data: &DataDir) -> std::io::Result<Selection> {
    let default = Selection { plugins: data.program.plugins, engine: None, has_peers: data.has_peers };
    let engine = data
        .program
        .state_engine
        .map(|name| default.find(name))
        .transpose()
        .map_err(std::io::Error::other)?;
    Ok(Selection { engine, ..default })
}

fn opened<S: KvService>(machine: KvMachine<S>) -> Box<dyn Opened<Replica<KvMachine<S>>>> {
    Box::new(Machine::with_executor(machine, Limits::default()))
}

impl<R: fmt::Display> From<Error<R>> for HttpError {
    fn from(error: Error<R>) -> Self {
        Self::new(
            if matches!(error, Error::Rejected(_)) { StatusCode::CONFLICT } else { StatusCode::BAD_REQUEST },
            error,
        )
    }
}
