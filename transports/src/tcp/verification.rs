//! Verifies that neither a caller nor this process is a duplicate; see [`identity`](super::identity).

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use paxos::{
    Identity, NodeId,
    transport::{Duplicate, Lane},
};
use tokio::time::{sleep, timeout};

use super::{
    Stream,
    handshake::{self, Answer, Caller},
    shared::Shared,
};

impl Shared {
    fn call_back_timeout(&self) -> Duration {
        // The call back must finish before the caller's own handshake timeout, which is already running.
        self.config.handshake_timeout / 2
    }

    /// Verifies that the caller is the node that it claims to be.
    pub(super) async fn verify_caller(
        &self,
        own: NodeId,
        caller: Caller,
        remote: SocketAddr,
    ) -> Result<(), String> {
        let node = caller.node;
        let copy = remote.ip().to_string();
        if node == own {
            self.identities.note(Duplicate::new(node, &self.config.listen, copy));
            return Err(format!("the caller claims to be node {node}, which is this node"));
        }
        if self.identities.is_duplicate.load(Ordering::Relaxed) {
            return Err("this process runs on a copy of a node's disk and is not a member".into());
        }
        let Some(peer) = self.peer(node) else {
            return Ok(());
        };
        let Some(address) = peer.address() else {
            return Ok(());
        };
        if peer.is_verified_as(caller.run) {
            return Ok(());
        }
        let called_back = self.security.who_is_at(&address, self.call_back_timeout()).await;
        let is_node = |answer: &Answer| {
            (answer.introduction.cluster, answer.introduction.node) == (caller.cluster, node)
        };
        match called_back.ok().filter(is_node) {
            Some(answer) if answer.run == caller.run => {
                peer.set_found(Some(caller.run));
                Ok(())
            }
            Some(answer) if answer.has_other_disk(caller.storage) => Err(format!(
                "node {node} is at {address} and has another disk; the caller has been replaced, or belongs to \
                 another cluster with the same name"
            )),
            Some(_) => {
                self.identities.note(Duplicate::new(node, &address, copy));
                Err(format!(
                    "duplicate of node {node}: the original is at {address}; the caller runs on a copy of its \
                     disk, stop it"
                ))
            }
            None if caller.owns_address => Ok(()),
            None => Err(format!(
                "node {node} does not answer at {address}, its address in the membership: if it has moved, the members must \
                 be given its new address"
            )),
        }
    }

    /// Probes this node's own address until a process responds, and again whenever the address changes.
    pub(super) async fn probe_own_address(self: Arc<Self>, own: Identity) {
        let mut own_address = self.identities.own_address.subscribe();
        loop {
            self.identities.owns_address.store(false, Ordering::Relaxed);
            let Some(address) = own_address.borrow_and_update().clone() else {
                if own_address.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let answer = self.security.who_is_at(&address, self.config.handshake_timeout).await;
            // A node of another cluster with the same name may have taken over the address.
            let answer = answer.ok().filter(|answer| {
                (answer.introduction.cluster, answer.introduction.node) == (own.cluster, own.node)
                    && !answer.has_other_disk(own.storage)
            });
            match answer {
                Some(answer) if answer.run == self.identities.run => {
                    self.identities.owns_address.store(true, Ordering::Relaxed);
                    if own_address.changed().await.is_err() {
                        return;
                    }
                }
                Some(_) => return self.stop_as_duplicate(own, &address).await,
                None => tokio::select! {
                    _ = own_address.changed() => {}
                    () = sleep(self.config.max_backoff) => {}
                },
            }
        }
    }

    /// Stops this process from sending, because it is a duplicate. It still contacts each member once, so
    /// that the members report the duplicate too.
    async fn stop_as_duplicate(self: &Arc<Self>, own: Identity, address: &str) {
        let mut members = self.addresses();
        members.insert(0, (own.node, address.to_owned()));
        self.identities.is_duplicate.store(true, Ordering::Relaxed);
        self.set_peers(&[]);
        self.identities.note(Duplicate::new(own.node, address, &self.config.listen).here());
        for (node, address) in members {
            let me = self.identities.me(own);
            let call = |mut stream: Stream| async move {
                handshake::call(&mut stream, me, &self.security.keyring, node, Lane::Control).await
            };
            let refused = self.security.reach(&address, call);
            let _ = timeout(self.config.handshake_timeout, refused).await;
        }
    }
}
