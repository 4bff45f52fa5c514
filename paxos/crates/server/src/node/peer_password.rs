//! Ends a change of the peer port's password once every member has the new one, reports it until then, and keeps the
//! [record](crate::last_start) current.

use std::time::Duration;

use paxos::{NodeId, alarm::AlarmKind};
use paxos_transports::internal::{Key, Keyring, PeerPassword};
use tokio::time::sleep;

use crate::{
    admin::{LocalNode, View},
    last_start::LastStart,
    state::Stage,
};

const INTERVAL: Duration = Duration::from_millis(250);

pub(super) const ADVICE: &str = "give every node the same password; to admit nodes that have none yet, restart this one \
    with --allow-unauthenticated-peers";

/// The other members, and what the connection to each shows.
type Members = [(NodeId, Option<PeerPassword>)];

pub(super) async fn run(local: &LocalNode, view: &dyn View, last_start: &LastStart) {
    let node = &local.context;
    let keyring = &last_start.keyring;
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
            let obstacle = obstacle(key, last_start.is_opened, &others)
                .or_else(|| (!is_complete).then(|| "this node has not caught up yet".into()));
            match obstacle {
                Some(why) if open.is_none() || key == Key::NONE => open = Some(describe(key, keyring, &why)),
                Some(_) => {}
                None => retire(keyring, key),
            }
        }
        local.set_alarm(AlarmKind::PeerPortOpen, open);
        local.set_alarm(AlarmKind::PasswordDiffers, mismatch(&others));

        if !last_start.is_saved() {
            save(local, last_start).await;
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
async fn save(LocalNode { context: node, .. }: &LocalNode, last_start: &LastStart) {
    if node.data_dir.is_some() && node.consensus.upgrade().is_some_and(|it| it.lost_path().is_none()) {
        let last_start = last_start.clone();
        let _ = node.prober.platform.blocking(move || last_start.save()).await;
    }
}

/// Why the earlier `key` must still be accepted.
fn obstacle(key: Key, is_opened: bool, others: &Members) -> Option<String> {
    if is_opened && key == Key::NONE {
        return Some("this node runs with --allow-unauthenticated-peers".into());
    }
    others.iter().find_map(|(node, password)| match password {
        Some(PeerPassword::Same) => None,
        Some(PeerPassword::Earlier | PeerPassword::Unknown) => {
            Some(format!("node {node} has another password, or none"))
        }
        None => Some(format!("node {node} is unreachable")),
    })
}

fn describe(key: Key, keyring: &Keyring, obstacle: &str) -> String {
    let what = if key == Key::NONE {
        "does not require the password yet"
    } else if keyring.keys().first() == Some(&Key::NONE) {
        "is open, as this node was started without a password, and still accepts the earlier one"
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
        let same = Some(PeerPassword::Same);
        for (key, is_opened, third, expected) in [
            (Key::NONE, false, same, None),
            (Key::NONE, true, same, Some("this node runs with --allow-unauthenticated-peers")),
            (Key::NONE, false, None, Some("node 3 is unreachable")),
            (Key::NONE, false, Some(PeerPassword::Earlier), Some("node 3 has another password, or none")),
            (old, true, same, None),
            (old, false, None, Some("node 3 is unreachable")),
            (old, false, Some(PeerPassword::Unknown), Some("node 3 has another password, or none")),
        ] {
            let found = obstacle(key, is_opened, &[(NodeId(2), same), (NodeId(3), third)]);
            assert_eq!(found.as_deref(), expected, "{key:?} {is_opened} {third:?}");
        }
        assert_eq!(obstacle(Key::NONE, false, &[]), None, "a single node waits for nobody");
    }
}
