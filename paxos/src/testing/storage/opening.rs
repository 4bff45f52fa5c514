//! Opening a store: ownership, identity and incarnations.

use std::vec;

use super::{Failure, Fixture, Model, OWNER, Opened, Outcome, support::*};
use crate::{
    storage::{Owner, StorageError, WriteBatch},
    types::{ClusterId, NodeId, Slot},
};

pub(super) async fn a_new_store_is_empty(fixture: &mut Fixture<'_>) -> Outcome {
    let mut opened = fixture.open().await?;
    opened.is_like(&Model::default()).await
}

pub(super) async fn a_store_says_whose_it_is(fixture: &mut Fixture<'_>) -> Outcome {
    let identity = fixture.open().await?.recovered.identity;
    ensure!(identity.cluster == OWNER.cluster, "cluster {} was not recorded", OWNER.cluster);
    ensure!(identity.node == OWNER.node, "node {} was not recorded", OWNER.node);
    ensure!(identity.storage.0 != 0, "the store has no storage id");
    Ok(())
}

pub(super) async fn the_storage_id_stays(fixture: &mut Fixture<'_>) -> Outcome {
    let first = fixture.open().await?.recovered.identity;
    let second = fixture.open().await?.recovered.identity;
    ensure!(first == second, "{first:?} became {second:?}");
    Ok(())
}

pub(super) async fn two_stores_have_two_storage_ids(fixture: &mut Fixture<'_>) -> Outcome {
    let first = fixture.open().await?.recovered.identity.storage;
    fixture.place = (fixture.new_place)();
    let second = fixture.open().await?.recovered.identity.storage;
    ensure!(first != second, "two stores share the storage id {first}");
    Ok(())
}

pub(super) async fn every_opening_is_a_new_incarnation(fixture: &mut Fixture<'_>) -> Outcome {
    // A store that replaces a lost one must not repeat its incarnations.
    let mut last = crate::storage::next_incarnation(crate::Incarnation(0)).0.saturating_sub(3_600_000);
    for run in 0..6 {
        let mut opened = fixture.open().await?;
        let incarnation = opened.recovered.incarnation.0;
        ensure!(
            incarnation > last,
            "incarnation {last} is followed by {incarnation}; use `next_incarnation`"
        );
        last = incarnation;
        // Cover every way to stop: with and without a write, with and without a close.
        if run % 3 == 1 {
            opened.write(vec![hard_state(A, run + 1, 0)]).await?;
        }
        if run % 2 == 0 {
            opened.storage.close().await?;
        }
    }
    Ok(())
}

pub(super) async fn the_node_of_another_cluster_is_refused(fixture: &mut Fixture<'_>) -> Outcome {
    let cluster = ClusterId(OWNER.cluster.0 + 1);
    is_refused(fixture, Owner { cluster, ..OWNER }, "cluster").await
}

pub(super) async fn another_node_is_refused(fixture: &mut Fixture<'_>) -> Outcome {
    let node = NodeId(OWNER.node.0 + 1);
    is_refused(fixture, Owner { node, ..OWNER }, "node").await
}

async fn is_refused(fixture: &mut Fixture<'_>, stranger: Owner, expected: &str) -> Outcome {
    drop(fixture.open().await?);
    let refused = match fixture.place.open(stranger) {
        Ok(mut storage) => storage.recover().await.map(drop),
        Err(error) => Err(error),
    };
    match refused {
        Err(StorageError::WrongIdentity { what, .. }) if what == expected => Ok(()),
        Err(error) => Err(Failure(std::format!("rejected with the wrong error: {error}"))),
        Ok(()) => Err(Failure(std::format!("the {expected} was not checked"))),
    }
}

pub(super) async fn a_refused_owner_changes_nothing(fixture: &mut Fixture<'_>) -> Outcome {
    let ops = vec![hard_state(A, 3, 1), accept(A, 1, 3)];
    let mut model = Model::default();
    model.apply(&ops);
    fixture.open().await?.write(ops).await?;
    another_node_is_refused(fixture).await?;
    fixture.open().await?.is_like(&model).await
}

fn is_misuse<T>(result: Result<T, StorageError>, what: &str) -> Outcome {
    match result {
        Err(StorageError::Misuse(_)) => Ok(()),
        Err(error) => Err(Failure(std::format!("{what} was rejected with the wrong error: {error}"))),
        Ok(_) => Err(Failure(std::format!("{what} was accepted"))),
    }
}

pub(super) async fn writing_before_recover_is_misuse(fixture: &mut Fixture<'_>) -> Outcome {
    let mut storage = fixture.place.open(OWNER)?;
    let ops = vec![accept(A, 1, 1)];
    is_misuse(storage.write(WriteBatch { sync: true, ops }).await, "write before recover")?;
    Opened::recover(storage).await?.is_like(&Model::default()).await
}

pub(super) async fn reading_before_recover_is_misuse(fixture: &mut Fixture<'_>) -> Outcome {
    let mut storage = fixture.place.open(OWNER)?;
    is_misuse(storage.read(A, Slot(1)..Slot(2), 1).await, "read before recover")?;
    Opened::recover(storage).await?.is_like(&Model::default()).await
}

pub(super) async fn recovering_twice_is_misuse(fixture: &mut Fixture<'_>) -> Outcome {
    let mut opened = fixture.open().await?;
    is_misuse(opened.storage.recover().await, "a second recover")?;
    Ok(opened.write(vec![accept(A, 1, 1)]).await?)
}

pub(super) async fn a_store_that_was_never_recovered_can_be_closed(fixture: &mut Fixture<'_>) -> Outcome {
    fixture.place.open(OWNER)?.close().await?;
    fixture.open().await?.is_like(&Model::default()).await
}

pub(super) async fn closing_makes_unsynced_batches_durable(fixture: &mut Fixture<'_>) -> Outcome {
    let mut model = Model::default();
    let mut opened = fixture.open().await?;
    for slot in 1..=5 {
        let ops = vec![accept(A, slot, 1)];
        model.apply(&ops);
        opened.write_unsynced(ops).await?;
    }
    opened.storage.close().await?;
    drop(opened);
    fixture.open().await?.is_like(&model).await
}
