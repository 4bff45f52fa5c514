//! The fixture and test data of the snapshot store checks.

use std::{boxed::Box, format, io, vec, vec::Vec};

use bytes::Bytes;

use super::failure::{Failure, Outcome};
use crate::{
    snapshot::{Chunk, Received, SnapshotError, SnapshotHeader, SnapshotStore},
    state_machine::SnapshotSource,
    types::{ChosenMembership, GroupId, Member, Membership, NodeId, Slot},
};

/// The store under test.
pub(super) struct Fixture<'a> {
    pub(super) new_place: &'a mut dyn FnMut() -> Box<Open>,
    pub(super) open: Box<Open>,
    pub(super) store: Option<Box<dyn SnapshotStore>>,
    /// The locations of peers' stores. A location is deleted when its closure is dropped.
    pub(super) places: Vec<Box<Open>>,
}

impl Fixture<'_> {
    pub(super) fn store(&self) -> &dyn SnapshotStore {
        self.store.as_deref().expect("only `reopen` removes the store, temporarily")
    }

    /// Simulates a restart of the node.
    pub(super) fn reopen(&mut self) -> Outcome {
        self.store = None;
        self.store = Some((self.open)()?);
        Ok(())
    }

    /// Creates a peer's store.
    pub(super) fn another(&mut self) -> Outcome<Box<dyn SnapshotStore>> {
        let mut open = (self.new_place)();
        let store = open()?;
        self.places.push(open);
        Ok(store)
    }

    /// The bytes that a peer would send for this snapshot.
    pub(super) fn transferred(&mut self, group: GroupId, upto: u64, bytes: usize) -> Outcome<Bytes> {
        let peer = self.another()?;
        save(&*peer, group, upto, bytes)?;
        whole(&*peer, group, upto)
    }
}

pub(super) type Open = dyn FnMut() -> Result<Box<dyn SnapshotStore>, SnapshotError>;

pub(super) const A: GroupId = GroupId(1);
pub(super) const B: GroupId = GroupId(2);

/// Writes in pieces of an odd length, to cross the store's block boundaries.
pub(super) struct State(pub(super) Vec<u8>);

impl SnapshotSource for State {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        self.0.chunks(1_009).try_for_each(|piece| to.write_all(piece))
    }
}

pub(super) struct Failing;

impl SnapshotSource for Failing {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&vec![7; 100_000])?;
        Err(io::Error::other("injected failure"))
    }
}

pub(super) fn header(group: GroupId, upto: u64) -> SnapshotHeader {
    SnapshotHeader {
        group,
        upto: Slot(upto),
        membership: ChosenMembership::first(Membership::new([Member::voter(NodeId(1), "here")])),
        hash: upto.wrapping_mul(0x9e37_79b9_7f4a_7c15),
        ..SnapshotHeader::default()
    }
}

/// Test data that varies with group, slot and offset.
pub(super) fn state(group: GroupId, upto: u64, bytes: usize) -> Vec<u8> {
    let seed = upto ^ u64::from(group.0) << 32;
    let word = |index: u64| (seed ^ index).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
    (0..).flat_map(word).take(bytes).collect()
}

pub(super) fn save(store: &dyn SnapshotStore, group: GroupId, upto: u64, bytes: usize) -> Outcome {
    let source = Box::new(State(state(group, upto, bytes)));
    Ok(store.save(&header(group, upto), source)?)
}

/// Checks that this is the newest snapshot, and that its contents are unchanged.
pub(super) fn holds(store: &dyn SnapshotStore, group: GroupId, upto: u64, bytes: usize) -> Outcome {
    let found = store.newest(group)?;
    ensure!(found.damaged.is_empty(), "an undamaged store reports {:?}", found.damaged);
    let newest = found.newest.map(|header| header.upto);
    ensure!(newest == Some(Slot(upto)), "the newest is {newest:?} instead of {upto}");
    gives(store, group, upto, bytes)
}

pub(super) fn gives(store: &dyn SnapshotStore, group: GroupId, upto: u64, bytes: usize) -> Outcome {
    let mut read = Vec::new();
    store.open(group, Slot(upto))?.read_to_end(&mut read)?;
    ensure!(
        read == state(group, upto, bytes),
        "the state at slot {upto} has changed ({} bytes instead of {bytes})",
        read.len()
    );
    Ok(())
}

pub(super) fn holds_nothing(store: &dyn SnapshotStore, group: GroupId) -> Outcome {
    let found = store.newest(group)?;
    ensure!(found.newest.is_none(), "{found:?} instead of nothing");
    Ok(())
}

/// The whole snapshot file, as a peer would fetch it.
pub(super) fn whole(store: &dyn SnapshotStore, group: GroupId, upto: u64) -> Outcome<Bytes> {
    let Chunk { total, data } = store.read_chunk(group, Slot(upto), 0, usize::MAX)?;
    ensure!(data.len() as u64 == total, "{} bytes of {total}", data.len());
    Ok(data)
}

pub(super) fn store_piece(
    store: &dyn SnapshotStore,
    upto: u64,
    bytes: &Bytes,
    piece: core::ops::Range<usize>,
) -> Result<Received, SnapshotError> {
    let chunk = Chunk { total: bytes.len() as u64, data: bytes.slice(piece.clone()) };
    store.store_chunk(A, Slot(upto), piece.start as u64, chunk)
}

/// Stores the bytes in chunks of length `piece`, continuing at the offset that the store returns.
pub(super) fn store_all(
    store: &dyn SnapshotStore,
    upto: u64,
    bytes: &Bytes,
    piece: usize,
) -> Result<Received, SnapshotError> {
    let mut from = 0;
    loop {
        match store_piece(store, upto, bytes, from..(from + piece).min(bytes.len()))? {
            Received::UpTo(next) if next > from as u64 => from = next as usize,
            end => return Ok(end),
        }
    }
}
