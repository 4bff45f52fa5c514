//! An `Application` with two counters, each in a group of its own, which handles in other processes can call too.
//!
//! Run `cargo run -p paxos-server --example application -- demo`, then `curl -X POST 127.0.0.1:7001/0`.

use std::sync::Arc;

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::post,
};
use paxos::{
    Group, GroupId,
    service::{Machine, Replica},
    typed::TypedStateMachine,
};
use paxos_server::{
    Failure, HttpError, Program, Server,
    admin::View,
    node::{Application, Layout, Opening, Running, Starting},
};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Counter(u64);

impl TypedStateMachine for Counter {
    type Command = ();
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

struct Counters;

#[async_trait::async_trait]
impl Application for Counters {
    type Replica = Arc<Replicas>;

    fn layout(&self) -> Layout {
        let mut layout = Layout::default();
        layout.groups = Some(2);
        layout.accepts_handles = true;
        layout
    }

    /// A counter has no files: the server recovers it from the snapshots and the log.
    fn open(&mut self, _: &mut Opening<'_>) -> Result<(), Failure> {
        Ok(())
    }

    async fn start(
        self: Box<Self>,
        starting: &Starting,
    ) -> Result<(Arc<Replicas>, Arc<dyn Running>), Failure> {
        let mut replicas = Vec::new();
        for group in (0..starting.groups.into()).map(GroupId) {
            let machine = Machine::new(Counter::default());
            let replica = Replica::start(&starting.node, group, starting.origin(), machine)
                .await
                .map_err(Failure::error)?;
            starting.offer(&replica);
            replicas.push(replica);
        }
        let replicas = Arc::new(Replicas(replicas));
        Ok((replicas.clone(), replicas))
    }
}

pub(crate) struct Replicas(Vec<Replica<Counter>>);

impl View for Replicas {
    fn groups(&self) -> Vec<Group> {
        self.0.iter().map(|replica| replica.group().clone()).collect()
    }
}

impl Running for Replicas {}

async fn next(
    State(replicas): State<Arc<Replicas>>,
    Path(group): Path<usize>,
) -> Result<Json<u64>, HttpError> {
    let replica = replicas.0.get(group).ok_or(StatusCode::NOT_FOUND)?;
    Ok(Json(replica.handle().call(&()).await?))
}

pub(crate) fn server() -> Server<Arc<Replicas>> {
    Server::application(Program::new("application"), Counters)
}

fn main() -> std::process::ExitCode {
    server().routes(|replicas| Router::new().route("/{group}", post(next)).with_state(replicas)).main()
}
