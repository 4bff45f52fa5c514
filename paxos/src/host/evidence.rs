//! Keeps the replica's [`Evidence`] of rolled-back disks across restarts.
//!
//! The record is never synced, and no error is fatal: without it, a rollback is only less likely to be detected.

use std::sync::{Arc, Mutex};

use super::{
    context::Context,
    io::Io,
    job::{Job, JobKind},
    metadata::GroupMetadata,
};
use crate::{
    core::Evidence,
    recovery::poison::{decode, encode},
    snapshot::Metadata,
    support::unwind::lock,
};

pub(crate) struct EvidenceStore {
    metadata: Arc<GroupMetadata>,
    /// What an earlier incarnation saved, until the replica takes it.
    pub(super) restored: Option<Evidence>,
    /// While this is set, a job that will save it is pending.
    unsaved: Arc<Mutex<Option<Evidence>>>,
}

impl EvidenceStore {
    /// Reads the group's record, which may block.
    pub(crate) fn open(metadata: Arc<GroupMetadata>) -> Self {
        let store = metadata.lock().store();
        let bytes =
            store.and_then(|it| it.metadata()?.read_metadata(metadata.group, Metadata::Evidence).ok()?);
        Self { metadata, restored: bytes.and_then(|bytes| decode(&bytes)), unsaved: Arc::default() }
    }

    /// Saves the replica's evidence in a job, if that is due.
    pub(super) fn poll<I: Io>(&self, cx: &mut Context<'_, I>) {
        if self.metadata.has_store()
            && let Some(evidence) = cx.replica.evidence_to_save()
            && lock(&self.unsaved).replace(evidence).is_none()
        {
            let metadata = self.metadata.clone();
            let unsaved = self.unsaved.clone();
            let node = cx.group.identity.node;
            cx.io.spawn(Job::new(JobKind::SaveEvidence, move |_| {
                // Locked first, so that older evidence never overwrites newer.
                let locked = metadata.lock();
                let Some(evidence) = lock(&unsaved).take() else { return };
                if let Err(error) = locked.write(Metadata::Evidence, &encode(&evidence)) {
                    tracing::debug!(group = %metadata.group, %node, %error, "cannot store the evidence");
                }
            }));
        }
    }
}
