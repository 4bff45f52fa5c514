//! `/slowlog`: the newest slow commands of all nodes.
//!
//! Unlike the other routes, this one returns keys and values, so it must not serve anyone who could not run
//! `SLOWLOG GET`.

use std::{
    cmp::Reverse,
    fmt::Write as _,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::{
    Json,
    extract::{ConnectInfo, State},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use paxos::{
    NodeId,
    internal::{SmallSet, tasks::join_all},
};
use paxos_server::internal::basic_login;
use serde::Serialize;
use serde_json::json;

use crate::{
    net::{CallError, Client, Login, Secret, is_loopback},
    resp::Value,
    server::instance::Server,
    services::acl::{DEFAULT_USER, User},
};

const MAX_ENTRIES: usize = 10;
/// How long to wait for another node.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct Entry {
    node: u64,
    /// Unix time in seconds.
    at: u64,
    micros: u64,
    args: Vec<String>,
    client: String,
    client_name: String,
}

pub(super) async fn slow_log(
    State(server): State<Arc<Server>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
) -> Response {
    let (user, password) = basic_login(&headers).unwrap_or_else(|| (DEFAULT_USER.into(), String::new()));
    if server.cluster.directory.tls().client_auth {
        let reason = "SLOWLOG GET requires a client certificate, which HTTP does not check\n";
        return (StatusCode::FORBIDDEN, reason).into_response();
    }
    let users = &server.services.auth.users;
    let Some(known) = users.find(users.resolve(&user, password.as_bytes())) else {
        return (StatusCode::SERVICE_UNAVAILABLE, "this node has not loaded its users yet\n").into_response();
    };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    if let Err(reason) = authorize(&known, peer.ip(), host) {
        return (StatusCode::FORBIDDEN, reason).into_response();
    }

    // Always pass a login: without one, the client would use this node's own.
    let login = Login { user, secret: Secret(password) };
    let mut others = SmallSet::new();
    for replica in server.cluster.replicas.local() {
        others.extend(replica.members());
    }
    others.remove(&server.cluster.settings.node);
    let fetched = join_all(others.iter().map(|node| fetch(&server, *node, &login))).await;
    let mut entries = own_entries(&server);
    let mut missing = Vec::new();
    for (node, result) in others.iter().zip(fetched) {
        match result {
            Ok(more) => entries.extend(more),
            Err(error) => missing.push(json!({"id": node.0, "error": error.to_string()})),
        }
    }
    entries.sort_by_key(|entry| Reverse(entry.at));
    entries.truncate(MAX_ENTRIES);
    ([(header::CACHE_CONTROL, "no-store")], Json(json!({"entries": entries, "missing": missing})))
        .into_response()
}

/// Checks the permissions of an authenticated user. `host` is the request's `Host` header.
fn authorize(user: &User, peer: IpAddr, host: &str) -> Result<(), &'static str> {
    if !user.may_run_subcommand("slowlog", "get") {
        return Err("this user is not allowed to run SLOWLOG GET\n");
    }
    // Without a password, the Redis port may rely on a firewall or its bind address, and the HTTP port may
    // have neither. `host` reveals a remote request that arrives through a local proxy,
    // or through a local browser after DNS rebinding.
    let is_local = peer.to_canonical().is_loopback() && (is_loopback(host) || host == "[::1]");
    if user.is_open() && !is_local {
        return Err("without a password, the slow log is shown only on localhost\n");
    }
    Ok(())
}

fn own_entries(server: &Server) -> Vec<Entry> {
    let entries = server.services.slow_log.entries();
    let entries = entries.iter().take(MAX_ENTRIES).map(|command| Entry {
        node: server.cluster.settings.node.0,
        at: command.at,
        micros: command.duration.as_micros() as u64,
        args: command.args.iter().map(|arg| escaped(arg)).collect(),
        client: command.client.clone(),
        client_name: command.client_name.clone(),
    });
    entries.collect()
}

async fn fetch(server: &Server, node: NodeId, login: &Login) -> Result<Vec<Entry>, CallError> {
    let address = server.cluster.directory.endpoint(node, !login.secret.0.is_empty());
    let address = address.ok_or_else(|| CallError::Reply("it has not announced a client address".into()))?;
    let mut client = Client::connect_as(&address, Some(login), TIMEOUT).await?;
    match client.call(&[b"SLOWLOG", b"GET", MAX_ENTRIES.to_string().as_bytes()]).await? {
        Value::Array(entries) => Ok(entries.iter().filter_map(|entry| parse(node, entry)).collect()),
        other => Err(CallError::Reply(other.to_text())),
    }
}

fn parse(node: NodeId, entry: &Value) -> Option<Entry> {
    let Value::Array(fields) = entry else { return None };
    let [_, Value::Integer(at), Value::Integer(micros), Value::Array(args), client, name, ..] = &fields[..]
    else {
        return None;
    };
    let text = |arg: &Value| if let Value::Bulk(bytes) = arg { escaped(bytes) } else { arg.to_text() };
    Some(Entry {
        node: node.0,
        at: u64::try_from(*at).ok()?,
        micros: u64::try_from(*micros).ok()?,
        args: args.iter().map(text).collect(),
        client: client.to_text(),
        client_name: name.to_text(),
    })
}

/// `bytes` as text, with `\xNN` for bytes that are not UTF-8.
fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        let _ = write!(text, "{}", chunk.invalid().escape_ascii());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::catalog;

    #[test]
    fn the_slow_log_needs_the_permission_and_either_a_password_or_a_local_client() {
        for (rules, peer, is_allowed) in [
            ("on >secret +info +slowlog|get", "192.0.2.1", true),
            ("on >secret +@all -slowlog|get", "127.0.0.1", false),
            ("on >secret +info +slowlog|len", "127.0.0.1", false),
            ("on >secret +info (+slowlog)", "192.0.2.1", true),
            ("on nopass +@all", "192.0.2.1", false),
            ("on nopass +@all", "::ffff:127.0.0.1", true),
        ] {
            let user = User::from_stored(catalog(), "ann", rules);
            assert_eq!(
                authorize(&user, peer.parse().unwrap(), "localhost").is_ok(),
                is_allowed,
                "{rules} from {peer}"
            );
        }
        let user = User::from_stored(catalog(), "ann", "on nopass +@all");
        for (host, is_allowed) in [
            ("127.0.0.1:80", true),
            ("[::1]:80", true),
            ("[::1]", true),
            ("example.com:80", false),
            ("", false),
        ] {
            assert_eq!(authorize(&user, [127, 0, 0, 1].into(), host).is_ok(), is_allowed, "{host}");
        }
    }
}
