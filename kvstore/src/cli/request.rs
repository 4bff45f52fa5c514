//! Sends one command to a cluster, with failover between endpoints and redirects.

use std::{
    io,
    time::{Duration, Instant},
};

use kvstore_engine::Flags;

use super::{
    failure::{Exit, Failure, Result, explain},
    options::ClientOptions,
};
use crate::{
    net::{CallError, Client, ClientError, ErrorCode, with_host},
    resp::Value,
    server::TABLE,
};

/// The limit on connecting, even if `--timeout` is longer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REDIRECTS: usize = 5;

/// Tries the endpoints in turn until one executes the command or the timeout elapses. A write whose outcome
/// is unknown is never retried. Reads, and writes that certainly did not happen, move on to the next
/// endpoint.
pub(super) async fn call(options: &ClientOptions, args: &[&[u8]]) -> Result<Value> {
    let writes = may_write(args);
    let deadline = Instant::now() + options.timeout;
    let mut no_quorum = None;
    let mut failures = Vec::new();
    let mut is_slow = false;
    for (at, endpoint) in options.endpoints.iter().enumerate() {
        let started = Instant::now();
        let remaining = deadline.saturating_duration_since(started);
        let is_last = at + 1 == options.endpoints.len();
        let share = if is_last { remaining } else { remaining / 2 };
        // A write cannot fail over once it is sent, so it may use all the remaining time.
        let reply_timeout = if writes { remaining } else { share };
        match attempt(endpoint, args, share.min(CONNECT_TIMEOUT), reply_timeout).await {
            Ok(Value::Error(error)) if ErrorCode::of(&error) == ErrorCode::Unavailable => {
                no_quorum = Some(error);
            }
            Ok(Value::Error(error)) => return Err(Failure::error(explain(&CallError::Reply(error)))),
            Ok(value) => return Ok(value),
            Err(error @ ClientError::NoReply { .. }) if writes => {
                return Err(Failure::error(format!("{error}; the command may have been executed")));
            }
            Err(ClientError::NoReply { address, cause }) if cause.kind() == io::ErrorKind::TimedOut => {
                is_slow = true;
                failures.push(format!("{address} did not answer within {reply_timeout:.1?}"));
            }
            Err(error) => failures.push(explain(&error.into())),
        }
        if writes && deadline.saturating_duration_since(Instant::now()) < started.elapsed() {
            // Too little time is left for the next endpoint to give a definite answer.
            break;
        }
    }
    if let Some(error) = no_quorum {
        return Err(Failure::new(Exit::NoQuorum, error));
    }
    let failures = failures.join("; ");
    Err(Failure::error(if is_slow {
        format!("{failures}; the command may still be running; to wait longer, raise --timeout")
    } else {
        format!("no endpoint answers ({failures}); is the cluster running? see --endpoints")
    }))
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
    use super::{super::options::OutputFormat, *};

    async fn failure(endpoint: String) -> String {
        let options = ClientOptions {
            endpoints: vec![endpoint],
            output: OutputFormat::Table,
            timeout: Duration::from_millis(300),
        };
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
