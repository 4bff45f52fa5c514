//! Replies, costs, digests and snapshots are replicated behavior: replicas of different releases must agree.

use bytes::BytesMut;

use super::workload::Workload;
use crate::{
    Machine, Store,
    dispatch::dispatcher::{answer_query, apply_entry},
    exec::events::EventBuffer,
    store::digest::{key_hash, mix},
    testing::saved,
};

/// Hashes of all replies, of all costs, of the digest after each command, and of the final snapshot.
fn fingerprint(version: u16) -> [u64; 4] {
    let (mut store, mut hashes) = (Store::default(), [0; 3]);
    Workload::run(version.into(), version, 8_000, |entry, is_write| {
        let mut reply = BytesMut::new();
        let cost = if is_write {
            apply_entry(&mut store, &mut EventBuffer::default(), entry, &mut reply).unwrap()
        } else {
            answer_query(&store, entry, 0, &mut reply)
        };
        for (hash, value) in hashes.iter_mut().zip([key_hash(&reply), cost, store.digest()]) {
            *hash = mix(*hash ^ value);
        }
        reply.freeze()
    });
    let [replies, costs, digests] = hashes;
    [replies, costs, digests, key_hash(&saved(&Machine::with_store(store, paxos::Slot::ZERO)))]
}

/// If this fails, the change needs a new cluster version. Do not update the values.
#[test]
fn released_cluster_versions_behave_as_recorded() {
    assert_eq!(
        fingerprint(2),
        [0x24f2_2087_7471_c42d, 0x6295_53c5_6850_3ee2, 0x1181_cf4f_c3dd_5160, 0x4a64_c3ed_9fdd_ccd2]
    );
    assert_eq!(
        fingerprint(3),
        [0x845d_442c_cc85_2fdc, 0xbe2e_631e_3f6b_13f3, 0xb6c0_c6fe_5fd2_48c2, 0x12d1_012b_3632_9b38]
    );
}

/// These values may be updated for a deliberate change until cluster version 4 is released.
#[test]
fn cluster_version_4_behaves_as_recorded() {
    assert_eq!(
        fingerprint(4),
        [0x1d1b_0df5_9000_368b, 0x6230_4f01_8787_eec0, 0x8dfb_17d7_5cbe_415b, 0x2a8b_6db8_e1a1_4692]
    );
}
