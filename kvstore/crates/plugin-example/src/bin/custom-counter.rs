//! A service with the plug-ins.

use paxos::service::Handle;
use paxos_server::{
    HttpError, Server,
    axum::{Json, Router, extract::State, routing::post},
};
use plugin_example::{Counter, PLUGINS};

async fn next(counter: State<Handle<Counter>>) -> Result<Json<u64>, HttpError> {
    Ok(Json(counter.call(&()).await?))
}

fn main() -> std::process::ExitCode {
    Server::in_memory("custom-counter", Counter::default())
        .plugins(PLUGINS)
        .routes(|replica| Router::new().route("/next", post(next)).with_state(replica.handle()))
        .main()
}
