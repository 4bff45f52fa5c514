//! Sends one command to a cluster, with failover between endpoints and redirects.

use std::time::Duration;

use kvstore_engine::Flags;
use paxos::plugins::Plugins;
use paxos_server::internal::{ClientOptions, Effect, with_failover};

use crate::{
    admin::protocol,
    net::{CallError, Client, ClientError, ErrorCode, with_host},
    program::Result,
    resp::Value,
    server::TABLE,
};

const MAX_REDIRECTS: usize = 5;

/// Tries the endpoints in turn until one executes the command or the timeout elapses. A write whose outcome
/// is unknown is never retried. Reads, and writes that certainly did not happen, move on to the next
/// endpoint.
pub(super) async fn call(options: &ClientOptions, args: &[&[u8]]) -> Result<Value> {
    let effect = if may_write(args) { Effect::Write } else { Effect::Idempotent };
    let send = |endpoint, connect_timeout, reply_timeout| async move {
        match attempt(endpoint, args, connect_timeout, reply_timeout).await.map_err(CallError::from)? {
            Value::Error(error) => Err(CallError::Reply(error).into()),
            value => Ok(value),
        }
    };
    with_failover(&*protocol::system(Plugins::default()), &options.endpoints, options.timeout, effect, send)
        .await
}

fn may_write(args: &[&[u8]]) -> bool {
    let command = args.first().and_then(|name| TABLE.catalog.find(name));
    command.is_none_or(|command| command.flags.has(Flags::WRITE))
}

/// Executes a command at one endpoint, following `MOVED`.
async fn attempt(
    endpoint: &str,
    args: &[&[u8]],
    connect_timeout: Duration,
    reply_timeout: Duration,
) -> Result<Value, ClientError> {
    let mut address = endpoint.to_owned();
    let mut redirects = 0;
    loop {
        let mut client = Client::connect(&address, connect_timeout).await?;
        client.set_timeout(reply_timeout);
        let value = client.call(args).await?;
        let moved = match &value {
            Value::Error(error) if ErrorCode::of(error) == ErrorCode::Moved => error.split(' ').nth(2),
            _ => None,
        };
        let Some(leader) = moved else {
            return Ok(value);
        };
        if redirects == MAX_REDIRECTS {
            let why = "CLUSTERDOWN redirected too often; the leader keeps changing, try again";
            return Ok(Value::Error(why.into()));
        }
        redirects += 1;
        address = with_host(endpoint, leader);
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    async fn failure(endpoint: String) -> String {
        let command = ClientOptions::augment_args(Command::new("get"));
        let matches = command.get_matches_from(["get", "--endpoints", &endpoint, "--timeout", "300ms"]);
        let options = ClientOptions::from_arg_matches(&matches).unwrap();
        call(&options, &[b"KV.SNAPSHOT", b"SAVE"]).await.unwrap_err().text
    }

    #[tokio::test]
    async fn a_slow_node_is_not_reported_as_down() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let text = failure(address.clone()).await;
        assert!(text.starts_with(&format!("{address} did not answer within ")), "{text}");
        assert!(text.contains("may still be running") && text.contains("--timeout"), "{text}");
        drop(silent);
        let text = failure(address).await;
        assert!(text.contains("is the cluster running?"), "{text}");
    }
}
