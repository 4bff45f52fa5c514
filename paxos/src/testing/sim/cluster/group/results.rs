//! Checks what the state machines of one group compute: their replies and their digests.

use core::fmt;
use std::{boxed::Box, format, string::String, vec::Vec};

use bytes::Bytes;

use crate::testing::digest::digest_of;
use crate::{
    service::machine::format::Entry,
    sessions::Answer,
    state_machine::{ApplyCommand, StateMachine},
    testing::contexts,
    testing::sim::{
        erased::AnyWorkload,
        history::History,
        machine::{Auditor, PayloadKind},
        oracle::{Check, Violation},
    },
    typed::context,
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
    /// Its database already held the slots up to this one when it was opened.
    pub(crate) reached: Slot,
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.restored_at {
            Slot::ZERO => write!(f, "{}", self.node),
            at => write!(f, "{} (restored at slot {at})", self.node),
        }
    }
}

pub(crate) struct Results {
    auditor: Option<Box<dyn Auditor>>,
    /// The last slot that the auditor has seen.
    audited: Slot,
    /// The slot at which a state machine gave a wrong result.
    disputed: Option<Slot>,
    setup: Vec<Bytes>,
    has_success: bool,
    /// The first command that failed, and its reply.
    failure: Option<(Bytes, Bytes)>,
}

impl Results {
    pub(super) fn new(workload: &dyn AnyWorkload) -> Self {
        let auditor = workload.auditor();
        let setup = workload.setup();
        Self { auditor, audited: Slot::ZERO, disputed: None, setup, has_success: false, failure: None }
    }

    pub(crate) const fn has_success(&self) -> bool {
        self.has_success
    }

    pub(crate) const fn failure(&self) -> Option<&(Bytes, Bytes)> {
        self.failure.as_ref()
    }

    fn note_outcomes(&mut self, workload: &dyn AnyWorkload, commands: &[ApplyCommand], replies: &[Bytes]) {
        for (ApplyCommand { payload, .. }, reply) in commands.iter().zip(replies) {
            if self.has_success
                || self.setup.contains(payload)
                || matches!(Entry::parse(payload), Entry::Raise { .. })
            {
                continue;
            }
            self.has_success = !workload.is_failure(reply);
            self.failure.get_or_insert_with(|| (payload.clone(), reply.clone()));
        }
    }

    pub(crate) const fn disputed(&self) -> Option<Slot> {
        self.disputed
    }

    /// Reports that two machines differ after applying the log up to this slot.
    pub(crate) fn dispute(&mut self, slot: Slot, detail: String) -> Violation {
        self.disputed = Some(slot);
        Violation::new("I8", detail)
    }

    /// I8: a replica's replies to the commands of a slot equal those of the first replica that applied it.
    pub(super) fn compare_replies(
        &mut self,
        workload: &dyn AnyWorkload,
        history: &mut History,
        subject: Subject<'_>,
        (slot, commands, replies): (Slot, &[ApplyCommand], &[Bytes]),
    ) -> Check {
        // The replies to commands that a database already held are lost.
        if slot <= subject.reached {
            return Ok(());
        }
        // A replica that reopened its database may have lost replies that its peers still cache for retries.
        let is_dropped = |reply: &Bytes| subject.is_on_disk && *reply == Answer::ReplyDropped.encode();
        let (first, expected) = history.first_replies(subject.node, slot, replies)?;
        let mut pairs = expected.iter().zip(replies).zip(commands);
        let differing =
            pairs.find(|((one, other), _)| one != other && !is_dropped(one) && !is_dropped(other));
        let Some(((one, other), command)) = differing else {
            self.note_outcomes(workload, commands, replies);
            return self.audit(workload, slot, commands, replies);
        };
        let detail = format!(
            "two replicas reply differently to one command, at slot {slot}\n    \
             the command:  {}\n    {first} replies:   {}\n    {subject} replies:   {}",
            workload.show(PayloadKind::Command, &command.payload),
            workload.show(PayloadKind::Reply, one),
            workload.show(PayloadKind::Reply, other),
        );
        Err(self.dispute(slot, detail))
    }

    /// I8: a replica's digest after a run equals that of the first replica whose run ended at the same slot.
    pub(super) fn compare_digests(
        &mut self,
        history: &mut History,
        subject: Subject<'_>,
        slot: Slot,
    ) -> Check {
        // While the database is ahead of the rest of the machine, there is no digest.
        if slot < subject.reached {
            return Ok(());
        }
        let digest = digest_of(subject.machine);
        let (first, expected) = history.first_digest(subject.node, slot, digest)?;
        if digest == expected {
            return Ok(());
        }
        let detail =
            format!("{subject} and {first} give the same replies, but have different states at slot {slot}");
        Err(self.dispute(slot, detail))
    }

    /// Passes a slot to the workload's auditor, the first time that any replica applies it.
    fn audit(
        &mut self,
        workload: &dyn AnyWorkload,
        slot: Slot,
        commands: &[ApplyCommand],
        replies: &[Bytes],
    ) -> Check {
        let Some(auditor) = self.auditor.as_mut().filter(|_| slot > self.audited) else {
            return Ok(());
        };
        self.audited = slot;
        let violation = contexts::with_commands(commands, || {
            commands.iter().zip(replies).find_map(|(entry, reply)| {
                Some((
                    &entry.payload,
                    reply,
                    context::with_stamp(context::find(entry.id), || auditor.applied_entry(entry, reply))
                        .err()?,
                ))
            })
        });
        if let Some((payload, reply, detail)) = violation {
            let command = workload.show(PayloadKind::Command, payload);
            let reply = workload.show(PayloadKind::Reply, reply);
            self.disputed = Some(slot);
            let detail =
                format!("slot {slot}: {detail}\n    the command:  {command}\n    its reply:    {reply}");
            return Err(Violation::new(auditor.name(), detail));
        }
        Ok(())
    }

    /// Retires the auditor if a database holds commands that it has not seen: the node crashed before it
    /// reported their replies, which are now lost.
    pub(crate) fn reopened(&mut self, history: &History, reached: Slot) {
        if (self.audited.0 + 1..=reached.0).any(|slot| !history.commands(Slot(slot)).is_empty()) {
            self.auditor = None;
        }
    }

    /// I8: a restored or reopened machine has the same state as those that applied the log up to its slot.
    pub(crate) fn restored(&mut self, history: &History, subject: Subject<'_>) -> Check {
        let node = subject.node;
        let upto = subject.machine.applied();
        if history.restored(node, upto, digest_of(subject.machine))? {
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
