//! Remembers through a restart that the state is wrong.

use std::{
    string::String,
    sync::{Arc, Mutex},
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use crate::{
    host::{
        context::Context,
        io::Io,
        job::{Job, JobKind},
        metadata::GroupMetadata,
        store,
    },
    recovery::poison::{decode, encode},
    snapshot::Metadata,
    support::unwind::lock,
    types::NodeId,
};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Finding {
    pub(super) why: String,
    /// The peers whose state is known to be right. If empty, that of any healthy peer will do.
    pub(super) donors: Vec<NodeId>,
    pub(super) is_set_aside: bool,
}

pub(crate) struct RepairRecord {
    metadata: Arc<GroupMetadata>,
    /// What an earlier incarnation saved, until the host takes it.
    pub(super) restored: Option<Finding>,
    /// While this is set, a job that will save it is pending.
    unsaved: Arc<Mutex<Option<Vec<u8>>>>,
}

impl RepairRecord {
    /// Reads the group's record, which may block. Without one, the first comparison finds the fault again.
    pub(crate) fn open(metadata: Arc<GroupMetadata>) -> Self {
        let opened = metadata.lock().store();
        let records = opened.as_deref().and_then(|store| store.metadata());
        let bytes =
            records.and_then(|it| store::call(|| it.read_metadata(metadata.group, Metadata::Repair)).ok()?);
        Self { restored: bytes.and_then(|bytes| decode(&bytes)?), metadata, unsaved: Arc::default() }
    }

    pub(super) fn is_durable(&self) -> bool {
        self.metadata.has_store()
    }

    pub(super) fn save<I: Io>(&self, cx: &mut Context<'_, I>, finding: Option<&Finding>) {
        if lock(&self.unsaved).replace(encode(&finding)).is_some() {
            return;
        }
        let metadata = self.metadata.clone();
        let unsaved = self.unsaved.clone();
        cx.io.spawn(Job::new(JobKind::SaveRepair, move |_| {
            // Locked first, so that an older record never overwrites a newer one.
            let locked = metadata.lock();
            let Some(bytes) = lock(&unsaved).take() else { return };
            if let Err(error) = locked.write(Metadata::Repair, &bytes) {
                tracing::warn!(group = %metadata.group, %error, "cannot record whether the state awaits a repair");
            }
        }));
    }
}
