//! Checks what a server needs from a [`TransportPlugin`] in addition to its transport.

use std::{format, string::String, time::Duration};

use super::{TIMEOUT, Violation, conformance, harness::TestNode, recorder::Recorder};
use crate::{plugins::TransportPlugin, transport::Peer, types::NodeId};

/// How long to wait for an answer that must not come.
const SILENCE: Duration = Duration::from_millis(200);

/// Runs [`conformance`] on the plug-in's transport, and checks its [`bind`](TransportPlugin::bind) and
/// [`who_is_at`](TransportPlugin::who_is_at). `new_address` returns an unused `host:port` each time.
///
/// # Panics
///
/// If such an address cannot be bound.
pub async fn plugin_conformance(
    plugin: &TransportPlugin,
    new_address: impl Fn() -> String + Send + Sync,
) -> Result<(), Violation> {
    let scenario = "a_node_introduces_itself_from_its_start_until_it_closes";
    introduces_itself(plugin, new_address()).await.map_err(|detail| Violation { scenario, detail })?;
    conformance(|_, before| {
        let address = before.map_or_else(&new_address, String::from);
        ((plugin.bind)(&address, String::new()).expect("an unused address can be bound"), address)
    })
    .await
}

async fn introduces_itself(plugin: &TransportPlugin, address: String) -> Result<(), String> {
    let introduction = "{\"ünusual\": \"text\"}\n".repeat(200);
    let bind = |address: &str| (plugin.bind)(address, introduction.clone());
    let expect = async |when: &str, limit, expected: Option<Option<&str>>| {
        let answer = tokio::time::timeout(2 * TIMEOUT, (plugin.who_is_at)(address.clone(), limit)).await;
        let answer = answer.map_err(|_| format!("{when}, who_is_at ignores its timeout"))?;
        let is_expected = answer.as_ref().ok().map(Option::as_deref) == expected;
        if is_expected { Ok(()) } else { Err(format!("{when}, who_is_at returned {answer:?}")) }
    };
    expect("before bind", TIMEOUT, None).await?;
    let transport = bind(&address).map_err(|error| format!("bind failed: {error}"))?.into();
    if bind(&address).is_ok() {
        return Err("an address that is in use was bound again".into());
    }
    expect("between bind and start", SILENCE, Some(None)).await?;

    let peer = Peer { node: NodeId(1), address: address.clone() };
    let node = TestNode { peer, transport, recorder: Recorder::new(TIMEOUT) };
    node.start().await.map_err(|error| format!("start failed: {error}"))?;
    expect("after start", TIMEOUT, Some(Some(&introduction))).await?;
    node.transport.close().await;
    expect("after close", TIMEOUT, None).await?;

    let senders = [bind("127.0.0.1:0"), bind("127.0.0.1:0")];
    senders.into_iter().try_for_each(|it| it.map(drop)).map_err(|error| format!("port 0 is refused: {error}"))
}
