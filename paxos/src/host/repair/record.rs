//! Remembers through a restart that the state is wrong, disputed or unconfirmed, and that a vote has replaced one.

use std::{
    format,
    string::String,
    sync::{Arc, Mutex},
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use super::trust::Trust;
use crate::{
    host::{
        audit::Depth,
        context::Context,
        io::Io,
        job::{Job, JobKind},
        metadata::GroupMetadata,
        store,
    },
    recovery::poison::{decode, encode},
    snapshot::{Metadata, SnapshotStore},
    support::unwind::lock,
    types::{GroupId, NodeId, Slot},
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Saved {
    /// The whole record of release 0.2.5, which ignores a record without these fields.
    #[serde(flatten)]
    pub(super) finding: Option<Finding>,
    suspension: Option<Suspension>,
    is_disputed: bool,
    pub(super) replaced: Option<Replaced>,
    /// Releases up to 0.2.6 stored neither this nor `needs`.
    trust: Option<SavedTrust>,
    needs: Depth,
}

/// The kinds of [`Trust`] that the other fields do not imply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum SavedTrust {
    Unconfirmed,
    Disputed,
    Chosen { is_outvoted: bool },
    Abandoned,
}

/// Why the state is to be replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Finding {
    pub(super) why: String,
    /// The peers whose state is known to be right. If empty, that of any healthy peer will do.
    pub(super) donors: Vec<NodeId>,
    pub(super) is_set_aside: bool,
    /// `None` from release 0.2.5, for which any majority was proof.
    #[serde(default)]
    pub(super) ground: Option<Ground>,
    #[serde(default)]
    pub(super) copy: Option<Aside>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::host) enum Ground {
    /// The replica has found that itself, or its results were never served.
    Defect,
    /// The state may have had results that no other has, so its replacement is reported.
    Difference,
    /// An operator has chosen another state. A failure or a restart ends the case.
    Choice,
}

/// A state that was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Aside {
    pub(super) slot: Slot,
    /// It is in the store's [second place](SnapshotStore::set_aside_again).
    pub(super) is_second: bool,
}

/// Why the state is withheld without proof that it is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Suspension {
    why: String,
    /// Only a full round has shown the difference, so only such a round can end it.
    needs_full: bool,
}

/// The replacements that no operator has dismissed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Replaced {
    /// The cause of the first one.
    why: String,
    count: u64,
    /// The slots of the copies in the store's two places.
    first: Option<Slot>,
    second: Option<Slot>,
}

impl Replaced {
    pub(super) fn add(&mut self, finding: &Finding) {
        if self.count == 0 {
            self.why.clone_from(&finding.why);
        }
        self.count = self.count.saturating_add(1);
        match finding.copy {
            Some(Aside { slot, is_second: false }) => self.first = Some(slot),
            Some(Aside { slot, is_second: true }) => self.second = Some(slot),
            None => {}
        }
    }

    pub(super) const fn protects_first_copy(&self) -> bool {
        self.first.is_some()
    }

    pub(super) fn describe(&self) -> String {
        let copies = [(self.first, "replaced"), (self.second, "replaced-again")];
        let copies: Vec<_> = copies
            .iter()
            .filter_map(|(slot, name)| Some(format!("that of slot {} as '{name}'", (*slot)?)))
            .collect();
        let kept = match copies.len() as u64 {
            0 => "no copy could be kept".into(),
            kept if kept < self.count => format!("of its states, it keeps only {}", copies.join(" and ")),
            _ => format!("of its states, it keeps {}", copies.join(" and ")),
        };
        let times = if self.count > 1 { format!(" {} times, first", self.count) } else { String::new() };
        format!("had its state replaced by a peer's{times} because {}; {kept}", self.why)
    }
}

impl Saved {
    pub(super) fn new(trust: &Trust, finding: Option<Finding>, replaced: Option<Replaced>) -> Self {
        let needs = trust.needs();
        let suspension = match trust {
            Trust::Outvoted { why, .. } => {
                Some(Suspension { why: why.clone(), needs_full: needs > Depth::Digest })
            }
            _ => None,
        };
        let kind = match *trust {
            Trust::Unconfirmed => Some(SavedTrust::Unconfirmed),
            Trust::Disputed { .. } => Some(SavedTrust::Disputed),
            Trust::Chosen { is_outvoted, .. } => Some(SavedTrust::Chosen { is_outvoted }),
            Trust::Abandoned => Some(SavedTrust::Abandoned),
            // The database itself remembers that it is unverified, and each start checks its own replay.
            Trust::Confirmed
            | Trust::Replaying
            | Trust::Inherited(_)
            | Trust::Rewritten(_)
            | Trust::Unverified
            | Trust::Challenged { .. }
            | Trust::Outvoted { .. } => None,
        };
        let is_disputed = trust.has_differed() && !trust.doubts_replay();
        Self { finding, suspension, is_disputed, replaced, trust: kind, needs }
    }

    pub(super) fn trust(&self) -> Trust {
        let needs = self.needs;
        if let Some(Suspension { why, needs_full }) = self.suspension.clone() {
            return Trust::Outvoted { needs: if needs_full { needs.max(Depth::Whole) } else { needs }, why };
        }
        match self.trust {
            Some(SavedTrust::Unconfirmed) => Trust::Unconfirmed,
            Some(SavedTrust::Disputed) => Trust::Disputed { needs },
            Some(SavedTrust::Chosen { is_outvoted }) => Trust::Chosen { needs, is_outvoted },
            Some(SavedTrust::Abandoned) => Trust::Abandoned,
            None if self.is_disputed => Trust::Challenged { needs, until: None },
            None => Trust::Confirmed,
        }
    }

    /// May block. Without a record, the first comparison finds the fault again.
    fn read(store: &dyn SnapshotStore, group: GroupId) -> Option<Self> {
        let records = store.metadata()?;
        Self::decode(&store::call(|| records.read_metadata(group, Metadata::Repair)).ok()??)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut saved: Self = decode(bytes)?;
        if let Some(Finding { why, .. }) = saved.finding.take_if(|finding| finding.ground.is_none()) {
            saved.suspension = Some(Suspension { why, needs_full: false });
            saved.is_disputed = true;
        }
        Some(saved)
    }
}

/// The progress of saving the [`Saved`] state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Record {
    NoStore,
    Pending,
    Durable,
    Failed,
}

pub(crate) struct RepairRecord {
    metadata: Arc<GroupMetadata>,
    /// What was last saved, perhaps by an earlier incarnation.
    pub(super) saved: Saved,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    /// While this is set, a job that will save it is pending.
    unsaved: Option<Vec<u8>>,
    is_writing: bool,
    has_failed: bool,
}

impl RepairRecord {
    /// Reads the group's record, which may block.
    pub(crate) fn open(metadata: Arc<GroupMetadata>) -> Self {
        let saved = metadata.lock().store().and_then(|store| Saved::read(&*store, metadata.group));
        Self { saved: saved.unwrap_or_default(), metadata, progress: Arc::default() }
    }

    /// That of the last [`save`](Self::save).
    pub(super) fn progress(&self) -> Record {
        match *lock(&self.progress) {
            _ if !self.metadata.has_store() => Record::NoStore,
            Progress { has_failed: true, .. } => Record::Failed,
            Progress { unsaved: None, is_writing: false, .. } => Record::Durable,
            _ => Record::Pending,
        }
    }

    pub(super) fn save<I: Io>(&mut self, cx: &mut Context<'_, I>, saved: Saved) {
        if self.saved == saved && self.progress() != Record::Failed {
            return;
        }
        self.saved = saved;
        if lock(&self.progress).unsaved.replace(encode(&self.saved)).is_some() {
            return;
        }
        let metadata = self.metadata.clone();
        let shared = self.progress.clone();
        cx.io.spawn(Job::new(JobKind::SaveRepair, move |_| {
            // Locked first, so that an older record never overwrites a newer one.
            let locked = metadata.lock();
            let mut progress = lock(&shared);
            let Some(bytes) = progress.unsaved.take() else { return };
            progress.is_writing = true;
            drop(progress);
            let written = locked.write(Metadata::Repair, &bytes);
            if let Err(error) = &written {
                tracing::warn!(group = %metadata.group, %error, "cannot record whether the state awaits a repair");
            }
            let mut progress = lock(&shared);
            progress.is_writing = false;
            progress.has_failed = written.is_err();
        }));
    }
}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;

    /// What release 0.2.5 stores, within an `Option`.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Released {
        why: String,
        donors: Vec<NodeId>,
        is_set_aside: bool,
    }

    fn released() -> Released {
        Released { why: "it differed".into(), donors: vec![NodeId(2)], is_set_aside: true }
    }

    #[test]
    fn a_finding_of_0_2_6_withholds_the_state_but_proves_nothing() {
        let saved = Saved::decode(&encode(&Some(released()))).unwrap();
        assert_eq!((saved.finding, saved.suspension.unwrap().why), (None, "it differed".into()));
        assert_eq!(Saved::decode(&encode(&None::<Released>)).unwrap_or_default(), Saved::default());
    }

    #[test]
    fn a_restart_keeps_every_kind_of_trust() {
        let needs = Depth::Exact;
        for trust in [
            Trust::Confirmed,
            Trust::Unconfirmed,
            Trust::Challenged { needs, until: None },
            Trust::Disputed { needs },
            Trust::Outvoted { needs, why: "it differed".into() },
            Trust::Chosen { needs, is_outvoted: true },
            Trust::Abandoned,
        ] {
            assert_eq!(Saved::decode(&encode(&Saved::new(&trust, None, None))).unwrap().trust(), trust);
        }
    }

    /// What release 0.2.6 stores while it has no finding.
    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct WithoutTrust {
        suspension: Option<Suspension>,
        is_disputed: bool,
        replaced: Option<Replaced>,
    }

    #[test]
    fn a_dispute_outlasts_an_upgrade() {
        let disputed = WithoutTrust { is_disputed: true, ..WithoutTrust::default() };
        assert!(Saved::decode(&encode(&disputed)).unwrap().trust().has_differed());

        let suspension = Some(Suspension { why: "it differed".into(), needs_full: true });
        let outvoted = Saved::decode(&encode(&WithoutTrust { suspension, ..disputed })).unwrap();
        assert_eq!(outvoted.trust(), Trust::Outvoted { needs: Depth::Whole, why: "it differed".into() });
    }

    #[test]
    fn a_restart_keeps_a_finding() {
        let copy = Some(Aside { slot: Slot(7), is_second: true });
        let finding = Finding { ground: Some(Ground::Difference), copy, ..Finding::default() };
        let saved = Saved::new(&Trust::Confirmed, Some(finding), Some(Replaced::default()));
        assert_eq!(Saved::decode(&encode(&saved)), Some(saved));
    }
}
