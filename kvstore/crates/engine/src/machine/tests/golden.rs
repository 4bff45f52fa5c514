//! Replies, costs, digests and snapshots are replicated behavior: replicas of different releases must agree.

use bytes::BytesMut;

use super::{changes::recording_store, workload::Workload};
use crate::{
    LookupCounters, Machine, Store,
    dispatch::{answer_query, apply_entry},
    exec::events::EventBuffer,
    store::digest::{key_hash, mix},
    testing::saved,
};

fn fingerprint(version: u16) -> [u64; 4] {
    fingerprint_of(Store::default(), version, 8_000, || {})
}

/// Hashes of all replies, of all costs, of the digest after each command, and of the final snapshot.
pub(super) fn fingerprint_of(
    mut store: Store,
    version: u16,
    count: usize,
    after_each: impl Fn(),
) -> [u64; 4] {
    let mut hashes = [0; 3];
    Workload::run(version.into(), version, count, |entry, is_write| {
        let mut reply = BytesMut::new();
        let cost = if is_write {
            apply_entry(&mut store, &mut EventBuffer::default(), entry, &mut reply).unwrap()
        } else {
            answer_query(&store, None, entry, 0, &LookupCounters::default(), &mut reply)
        };
        for (hash, value) in hashes.iter_mut().zip([key_hash(&reply), cost, store.digest()]) {
            *hash = mix(*hash ^ value);
        }
        after_each();
        reply.freeze()
    });
    let [replies, costs, digests] = hashes;
    [replies, costs, digests, key_hash(&saved(&Machine::with_store(store, paxos::Slot::ZERO)))]
}

/// If this fails, the change needs a new cluster version. Do not update the values.
#[test]
#[ignore = "slow"]
fn released_cluster_versions_behave_as_recorded() {
    assert_eq!(
        fingerprint(2),
        [0x5286_c5cb_e096_f1f5, 0x0d2a_eb8b_b3c9_eb8b, 0x364b_1eb8_0105_2471, 0xc7d9_f5f2_41bb_ff72]
    );
    assert_eq!(
        fingerprint(3),
        [0xbb6b_3cad_0d52_b8f5, 0x00ed_a260_770a_8fd5, 0x9cb4_edee_6cc0_18b3, 0xebfa_1439_a521_656a]
    );
    assert_eq!(
        fingerprint(4),
        [0xa80c_1bf2_593e_f17d, 0xa735_8448_2461_2605, 0x77ed_8e32_316e_43be, 0x0e42_1bc0_e7e8_2ab6]
    );

    assert_eq!(
        fingerprint(5),
        [0xccd1_71a0_030e_b5a8, 0xd811_4867_4e3d_3050, 0x0d29_7098_4e46_7a89, 0x81b6_44e5_4b92_1996]
    );
    assert_eq!(
        fingerprint_of(recording_store(50_000), 5, 4_000, || {}),
        [0xf7f0_f0d6_3a19_6300, 0x2eef_133d_473f_95f8, 0x5e0f_a6cd_3591_fc63, 0xaaf7_cc18_bec0_e788]
    );
}

#[test]
#[ignore = "slow"]
fn cluster_version_6_behaves_as_recorded() {
    assert_eq!(
        fingerprint(6),
        [0xc57e_a273_7506_3673, 0x0452_6022_f89a_e1fc, 0xffbd_9a09_6ddb_756b, 0x6291_2244_e9cb_af56]
    );
}
