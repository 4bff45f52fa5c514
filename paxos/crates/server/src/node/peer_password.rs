//! Ends a change of the peer port's password once every member has the new one, and reports it until then.

use std::time::Duration;

use paxos::{NodeId, alarm::AlarmKind};
use paxos_transports::internal::{Key, Keyed as _, Keyring, PeerPassword};
use tokio::time::sleep;

use crate::{
    admin::{LocalNode, View},
    cluster::keys,
    state::Stage,
};

const INTERVAL: Duration = Duration::from_millis(250);

pub(super) const ADVICE: &str = "give every node the same password; to admit nodes of release 0.2.6, restart this one with \
                      --allow-unauthenticated-peers";

/// The other members, and what the connection to each shows.
type Members = [(NodeId, Option<PeerPassword>)];

pub(super) async fn run(local: &LocalNode, view: &dyn View) {
    let node = &local.context;
    let keyring = node.prober.security.keyring();
    let mut saved = None;
    loop {
        // Every node is a member of the first group.
        let members = view.groups().first().map(|first| first.membership().borrow().members.clone());
        let members = members.unwrap_or_default();
        // Until the node has caught up, it may not know the newest members.
        let is_complete = !members.is_empty() && node.state.watch().borrow().stage == Stage::Serving;
        let others = members.iter().filter(|member| member.node != node.owner.node);
        let others: Vec<_> = others.map(|member| (member.node, keyring.peer(member.node))).collect();

        let mut open = None;
        for key in keyring.earlier() {
            let obstacle = obstacle(key, keyring.holds_open(), &others)
                .or_else(|| (!is_complete).then(|| "this node has not caught up yet".into()));
            match obstacle {
                Some(why) if open.is_none() || key == Key::NONE => open = Some(describe(key, &why)),
                Some(_) => {}
                None => retire(keyring, key),
            }
        }
        local.set_alarm(AlarmKind::PeerPortOpen, open);
        local.set_alarm(AlarmKind::PasswordDiffers, mismatch(&others));

        let keys = Some(keyring.keys());
        if saved != keys && save(local, keyring).await {
            saved = keys;
        }
        sleep(INTERVAL).await;
    }
}

fn retire(keyring: &Keyring, key: Key) {
    keyring.retire(key);
    let what = if key == Key::NONE { "callers without the password" } else { "the previous password" };
    tracing::info!("every member has the same password, so the peer port no longer accepts {what}");
}

/// After a failure, as on a full disk, a restart only makes the node accept its stored keys until it sees the members.
async fn save(local: &LocalNode, keyring: &Keyring) -> bool {
    let Some(root) = local.context.data_dir.clone() else { return true };
    if local.context.consensus.upgrade().is_none_or(|node| node.lost_path().is_some()) {
        return false;
    }
    let keyring = keyring.clone();
    matches!(local.context.prober.platform.blocking(move || keys::save(&root, &keyring)).await, Ok(Ok(())))
}

/// Why the earlier `key` must still be accepted.
fn obstacle(key: Key, holds_open: bool, others: &Members) -> Option<String> {
    const HOLDS: &str = "holds a rollback open";
    let of_member = |(node, password): &(NodeId, Option<PeerPassword>)| {
        let why = match password {
            Some(PeerPassword::Same { holds_open: true }) if key == Key::NONE => HOLDS,
            Some(PeerPassword::Same { .. }) => return None,
            Some(PeerPassword::Earlier | PeerPassword::Unknown) => {
                "has another password, none, or release 0.2.6"
            }
            None => "is unreachable",
        };
        Some(format!("node {node} {why}"))
    };
    (holds_open && key == Key::NONE)
        .then(|| format!("this node {HOLDS}"))
        .or_else(|| others.iter().find_map(of_member))
}

fn describe(key: Key, obstacle: &str) -> String {
    let what = if key == Key::NONE {
        "does not require the password yet"
    } else {
        "still accepts an earlier password"
    };
    format!("the peer port {what}, because {obstacle}")
}

fn mismatch(others: &Members) -> Option<String> {
    let (node, _) = others.iter().find(|(_, password)| *password == Some(PeerPassword::Unknown))?;
    Some(format!("node {node} does not prove a password that this node accepts: {ADVICE}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_key_is_accepted_until_every_member_has_the_current_one() {
        let old = Key([1; 32]);
        let same = Some(PeerPassword::Same { holds_open: false });
        let holds = Some(PeerPassword::Same { holds_open: true });
        for (key, holds_open, third, expected) in [
            (Key::NONE, false, same, None),
            (Key::NONE, true, same, Some("this node holds a rollback open")),
            (Key::NONE, false, holds, Some("node 3 holds a rollback open")),
            (Key::NONE, false, None, Some("node 3 is unreachable")),
            (
                Key::NONE,
                false,
                Some(PeerPassword::Earlier),
                Some("node 3 has another password, none, or release 0.2.6"),
            ),
            (old, true, holds, None),
            (old, false, None, Some("node 3 is unreachable")),
            (
                old,
                false,
                Some(PeerPassword::Unknown),
                Some("node 3 has another password, none, or release 0.2.6"),
            ),
        ] {
            let found = obstacle(key, holds_open, &[(NodeId(2), same), (NodeId(3), third)]);
            assert_eq!(found.as_deref(), expected, "{key:?} {holds_open} {third:?}");
        }
        assert_eq!(obstacle(Key::NONE, false, &[]), None, "a single node waits for nobody");
    }
}
