//! Checks what the state machines of one group compute: their replies and their digests.

use std::{boxed::Box, format, string::String};

use bytes::Bytes;

use crate::{
    core::ChosenEntry,
    sessions::Answer,
    state_machine::StateMachine,
    testing::sim::{
        erased::AnyWorkload,
        history::History,
        machine::{Auditor, PayloadKind},
        oracle::{Check, Violation},
    },
    types::{NodeId, Slot},
};

/// A replica's state machine, and where its state came from.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) node: NodeId,
    pub(crate) machine: &'a dyn StateMachine,
    pub(crate) is_on_disk: bool,
    /// The slot of the snapshot that the machine was last restored from.
    pub(crate) restored_at: Slot,
}

pub(crate) struct Results {
    auditor: Option<Box<dyn Auditor>>,
    /// The last slot that the auditor has seen.
    audited: Slot,
    /// The slot at which a state machine gave a wrong result.
    disputed: Option<Slot>,
}

impl Results {
    pub(super) fn new(workload: &dyn AnyWorkload) -> Self {
        Self { auditor: workload.auditor(), audited: Slot::ZERO, disputed: None }
    }

    pub(crate) const fn disputed(&self) -> Option<Slot> {
        self.disputed
    }

    /// Reports that two machines differ after applying the log up to this slot.
    pub(crate) fn dispute(&mut self, slot: Slot, detail: String) -> Violation {
        self.disputed = Some(slot);
        Violation::new("I8", detail)
    }

    /// I8: a replica's replies and digest at a slot equal those of the first replica that applied it.
    pub(super) fn compare(
        &mut self,
        workload: &dyn AnyWorkload,
        history: &mut History,
        subject: Subject<'_>,
        chosen: &ChosenEntry,
        replies: &[Bytes],
    ) -> Check {
        let (Subject { node, machine, .. }, slot) = (subject, chosen.slot);
        // While the database is ahead of the rest of the machine, replies are lost and there is no digest.
        if machine.reaches() > slot {
            return Ok(());
        }
        let digest = machine.digest();
        // A replica that reopened its database may have lost replies that its peers still cache for retries.
        let dropped = subject.is_on_disk.then(|| Answer::ReplyDropped.encode());
        let is_dropped = |reply: &Bytes| dropped.as_ref() == Some(reply);
        let first = history.applied(node, chosen, replies, digest)?;
        let mut pairs = first.replies.iter().zip(replies).zip(&chosen.commands);
        let differing =
            pairs.find(|((one, other), _)| one != other && !is_dropped(one) && !is_dropped(other));
        if differing.is_none() && first.digest == digest {
            return Ok(());
        }
        let who = match subject.restored_at {
            Slot::ZERO => format!("{node}"),
            at => format!("{node} (restored at slot {at})"),
        };
        let detail = match differing {
            Some(((one, other), command)) => format!(
                "two replicas reply differently to one command, at slot {slot}\n    \
                 the command:  {}\n    {} replies:   {}\n    {who} replies:   {}",
                workload.show(PayloadKind::Command, &command.command.payload),
                first.node,
                workload.show(PayloadKind::Reply, one),
                workload.show(PayloadKind::Reply, other),
            ),
            None => format!(
                "{who} and {} give the same replies, but have different states at slot {slot}",
                first.node
            ),
        };
        Err(self.dispute(slot, detail))
    }

    /// Passes a slot to the workload's auditor, the first time that any replica applies it.
    pub(super) fn audit(
        &mut self,
        workload: &dyn AnyWorkload,
        chosen: &ChosenEntry,
        replies: &[Bytes],
    ) -> Check {
        let slot = chosen.slot;
        let Some(auditor) = self.auditor.as_mut().filter(|_| slot > self.audited) else {
            return Ok(());
        };
        self.audited = slot;
        for (command, reply) in chosen.commands.iter().zip(replies) {
            let command = &command.command.payload;
            let Err(detail) = auditor.applied(command, reply) else { continue };
            let (command, reply) =
                (workload.show(PayloadKind::Command, command), workload.show(PayloadKind::Reply, reply));
            self.disputed = Some(slot);
            let detail =
                format!("slot {slot}: {detail}\n    the command:  {command}\n    its reply:    {reply}");
            return Err(Violation::new(auditor.name(), detail));
        }
        Ok(())
    }

    /// I8: a restored or reopened machine has the same state as those that applied the log up to its slot.
    pub(crate) fn restored(&mut self, history: &History, subject: Subject<'_>) -> Check {
        let (node, upto) = (subject.node, subject.machine.applied());
        if history.restored(node, upto, subject.machine.digest())? {
            return Ok(());
        }
        if subject.is_on_disk {
            let detail = format!(
                "the database of {node} reports slot {upto}, but differs from the replicas that applied that slot; \
                 the state and applied() must be committed atomically, in apply and in restore"
            );
            return Err(Violation::new("I8", detail));
        }
        let detail = format!(
            "{node} restored a snapshot of slot {upto}, but differs from the replicas that applied that slot"
        );
        Err(self.dispute(upto, detail))
    }
}
