//! Binds and probes peer ports with a transport plug-in.

use std::{io, time::Duration};

use paxos::{ClusterId, NodeId, Transport, TransportError, plugins::TransportPlugin, storage::Owner};
use paxos_transports::tcp::{Introduction, TcpConfig};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::interface::{Answer, Run};

/// What TCP's handshake reports, as the one text that a plug-in passes on.
#[derive(Deserialize, Serialize)]
struct Envelope {
    cluster: ClusterId,
    node: NodeId,
    run: u64,
    text: String,
}

pub(super) fn bind(
    plugin: &TransportPlugin,
    Owner { cluster, node }: Owner,
    config: TcpConfig,
) -> Result<Box<dyn Transport>, TransportError> {
    let envelope = Envelope { cluster, node, run: fastrand::u64(..), text: config.introduction };
    (plugin.bind)(&config.listen, serde_json::to_string(&envelope).expect("strings and integers serialize"))
}

pub(super) async fn is_listening(plugin: &TransportPlugin, address: &str, limit: Duration) -> bool {
    ask(plugin, address, limit).await.is_ok()
}

pub(super) async fn who_is_at(
    plugin: &TransportPlugin,
    address: &str,
    limit: Duration,
) -> io::Result<Answer> {
    let text = ask(plugin, address, limit).await?.ok_or(io::ErrorKind::TimedOut)?;
    let Envelope { cluster, node, run, text } = serde_json::from_slice(text.as_bytes())?;
    Ok(Answer { introduction: Introduction { cluster, node, text }, run: Some(Run::Plugin(run)) })
}

/// The plug-in gets the timeout once to connect, and once for the answer.
async fn ask(plugin: &TransportPlugin, address: &str, limit: Duration) -> io::Result<Option<String>> {
    timeout(2 * limit, (plugin.who_is_at)(address.into(), limit)).await?
}
