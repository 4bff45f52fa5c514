//! An operator who forces a skip, and repeats that until a running node has the decision.

use std::{collections::BTreeSet, vec::Vec};

use crate::{
    host::poison::Agreement,
    recovery::poison::Skip,
    testing::sim::{
        cluster::{Cluster, Node},
        faults::MS,
        oracle::{Check, Violation},
        phases::poison::set_poison,
        simulation::{Simulation, TIMEOUT_STEPS},
    },
    types::{Incarnation, Slot},
    wire::skip::SkipMessage,
};

pub(super) struct Skipping {
    skip: Skip,
    attempt: Option<Attempt>,
}

/// An agreement, which ends with the process of its coordinator.
struct Attempt {
    coordinator: (usize, Incarnation),
    agreement: Agreement,
    step_ends_at: u64,
}

impl Skipping {
    pub(super) const fn new(skip: Skip) -> Self {
        Self { skip, attempt: None }
    }

    /// The step of the agreement, and which nodes have the decision.
    pub(super) fn progress(&self, cluster: &Cluster<'_>) -> (Option<bool>, Vec<bool>) {
        (
            self.attempt.as_ref().map(|it| it.agreement.request().is_binding),
            cluster.nodes.iter().map(has_decided).collect(),
        )
    }

    /// Continues until all running nodes have the decision.
    pub(super) fn finish(&mut self, sim: &mut Simulation<'_>) -> Check {
        for _ in 0..TIMEOUT_STEPS {
            if sim.cluster.nodes.iter().all(|node| !node.is_running() || has_decided(node)) {
                // From now on, a replica that lacks the decision applies the command.
                set_poison(&sim.cluster, 0, Slot::ZERO);
                return Ok(());
            }
            self.act(&mut sim.cluster)?;
            sim.run_for(50 * MS)?;
        }
        Err(Violation::new("poison", "a healthy majority does not agree to skip"))
    }

    pub(super) fn act(&mut self, cluster: &mut Cluster<'_>) -> Check {
        for node in 0..cluster.nodes.len() {
            // A paused replica tries the command again after a restart, and halts.
            if cluster.nodes[node].is_running() && cluster.nodes[node].instance(0).is_none() {
                cluster.crash(node)?;
                cluster.start(node)?;
            }
        }
        let first =
            cluster.nodes.iter().enumerate().find_map(|(index, node)| Some((index, node.instance(0)?)));
        let Some((node, instance)) = first.filter(|_| !cluster.nodes.iter().any(has_decided)) else {
            return Ok(());
        };
        let id = cluster.nodes[node].id();
        let coordinator = (node, instance.incarnation());
        let Some(mut attempt) = self.attempt.take().filter(|it| it.coordinator == coordinator) else {
            let chosen = instance.membership().clone();
            let agreement =
                Agreement::new(id, (chosen.at, &chosen.membership.without_identity()), self.skip, true);
            return self.ask(cluster, coordinator, agreement);
        };
        for (sender, request, vote) in
            cluster.nodes[node].process.iter_mut().flat_map(|it| it.votes.drain(..))
        {
            attempt.agreement.on_vote(sender, request, vote);
        }
        if attempt.agreement.pending().next().is_some() && cluster.world.now < attempt.step_ends_at {
            self.attempt = Some(attempt);
            return Ok(());
        }
        match attempt.agreement.end_step() {
            Ok(true) => cluster.send_skip(
                (node, 0),
                id,
                SkipMessage::Decided { skips: BTreeSet::from([self.skip]), is_reply: true },
            ),
            Ok(false) => self.ask(cluster, coordinator, attempt.agreement),
            Err(_) => Ok(()),
        }
    }

    fn ask(
        &mut self,
        cluster: &mut Cluster<'_>,
        coordinator: (usize, Incarnation),
        agreement: Agreement,
    ) -> Check {
        for to in agreement.pending() {
            cluster.send_skip((coordinator.0, 0), to, SkipMessage::Request(agreement.request()))?;
        }
        self.attempt = Some(Attempt { coordinator, agreement, step_ends_at: cluster.world.now + 100 * MS });
        Ok(())
    }
}

fn has_decided(node: &Node) -> bool {
    node.instance(0).is_some_and(|it| !it.guard.decided().is_empty())
}
