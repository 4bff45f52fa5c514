//! The check for [`MetadataStore`](crate::snapshot::MetadataStore). It passes for a store that does not
//! implement it.

use std::format;

use super::{
    failure::{Failure, Outcome},
    fixture::{A, B, Fixture, holds_nothing},
};
use crate::snapshot::{Metadata, MetadataStore};

fn metadata<'a>(fixture: &'a Fixture<'_>) -> Outcome<&'a dyn MetadataStore> {
    fixture.store().metadata().ok_or_else(|| Failure("metadata() returned Some before, but None now".into()))
}

pub(super) fn metadata_is_kept_by_group_and_kind_until_the_group_is_removed(
    fixture: &mut Fixture<'_>,
) -> Outcome {
    if fixture.store().metadata().is_none() {
        return Ok(());
    }
    let places = [Metadata::Progress, Metadata::Skips, Metadata::Evidence, Metadata::Digest]
        .into_iter()
        .flat_map(|kind| [(A, kind), (B, kind)]);
    for (group, kind) in places.clone() {
        metadata(fixture)?.write_metadata(group, kind, b"an earlier and longer record")?;
        metadata(fixture)?.write_metadata(group, kind, format!("{group} {kind:?}").as_bytes())?;
    }
    holds_nothing(fixture.store(), B)?;
    fixture.store().remove_group(A)?;
    fixture.reopen()?;
    for (group, kind) in places {
        let found = metadata(fixture)?.read_metadata(group, kind)?;
        let is_last = found.as_ref().map(|found| found.starts_with(format!("{group} {kind:?}").as_bytes()));
        ensure!(is_last == (group == B).then_some(true), "group {group} has the {kind:?} record {found:?}");
    }
    Ok(())
}
