//! An idle log releases its space. The tests reopen a log to make it idle.

use paxos::testing::storage::directory_bytes;

use super::*;

const ENTRY_BYTES: usize = 50_000;

impl Fixture {
    /// Writes one entry of an idle group, then 20 MB to `groups` groups, and keeps `kept` slots of each.
    async fn bloated(groups: u32, kept: u64) -> Self {
        let mut fixture = Self::new(64 << 20);
        let (mut wal, _) = fixture.open().await.expect("a new store");
        fixture.write(&mut wal, vec![accept(IDLE, 1, 100)]).await;
        let slots = 400 / u64::from(groups);
        let groups = (10..10 + groups).map(GroupId);
        for slot in 1..=slots {
            let ops = groups.clone().map(|group| accept(group, slot, ENTRY_BYTES)).collect();
            fixture.write(&mut wal, ops).await;
        }
        fixture.write(&mut wal, groups.map(|group| trim(group, slots - kept)).collect()).await;
        wal.close().await.expect("a healthy disk");
        fixture
    }

    fn bytes(&self) -> u64 {
        directory_bytes(self.directory.path())
    }

    fn is_small(&self) -> bool {
        let groups = self.model.recovered();
        let entries = groups.values().flat_map(|group| group.index.values());
        self.bytes() <= 2 * entries.map(|entry| u64::from(entry.bytes)).sum::<u64>() + (16 << 20)
    }
}

async fn reclaim_all(wal: &mut Wal) -> Result<(), StorageError> {
    for _ in 0..100 {
        if !wal.reclaim().await? {
            return Ok(());
        }
    }
    panic!("reclaiming never ends");
}

#[tokio::test]
async fn an_idle_log_shrinks_to_twice_its_live_bytes_plus_16_mib() {
    for (groups, kept) in [(1, 0), (1, 100), (64, 1)] {
        let mut fixture = Fixture::bloated(groups, kept).await;
        let (mut wal, _) = fixture.open().await.expect("an intact store");
        assert!(!fixture.is_small());
        reclaim_all(&mut wal).await.expect("a healthy disk");
        assert!(fixture.is_small(), "{} bytes for {groups} groups of {kept} entries", fixture.bytes());
        fixture.write(&mut wal, vec![accept(IDLE, 2, 5 << 20)]).await;
        drop(wal);
        fixture.is_sound().await;
    }
}

#[tokio::test]
async fn a_log_of_one_segment_shrinks_after_a_trim_of_many_slots() {
    let mut fixture = Fixture::new(64 << 20);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    fixture.write(&mut wal, (1..=10_000).map(|slot| accept(A, slot, 2_000)).collect()).await;
    fixture.write(&mut wal, vec![trim(A, 9_990)]).await;
    drop(wal);
    let (mut wal, _) = fixture.open().await.expect("an intact store");
    assert_eq!(fixture.segments().len(), 1);
    reclaim_all(&mut wal).await.expect("a healthy disk");
    assert!(fixture.is_small(), "{} bytes", fixture.bytes());
    drop(wal);
    fixture.is_sound().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn shrinking_ends_although_the_group_records_exceed_the_limit() {
    let mut fixture = Fixture::new(64 << 20);
    let (mut wal, _) = fixture.open().await.expect("a new store");
    fixture.write(&mut wal, (0..100_000).map(|group| promise(GroupId(group), 1)).collect()).await;
    drop(wal);
    let (mut wal, _) = fixture.open().await.expect("an intact store");
    reclaim_all(&mut wal).await.expect("a healthy disk");
    assert!(fixture.bytes() > 14 << 20, "{} bytes", fixture.bytes());
}

#[tokio::test]
async fn a_busy_log_keeps_its_files() {
    let mut fixture = Fixture::bloated(1, 0).await;
    let (mut wal, _) = fixture.open().await.expect("an intact store");
    fixture.write(&mut wal, vec![accept(A, 1, 1 << 20)]).await;
    assert!(!wal.reclaim().await.expect("a healthy disk"));
    assert!(!fixture.is_small());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_disk_that_fails_while_the_log_shrinks_loses_nothing() {
    let original = Fixture::bloated(1, 30).await;
    for call in 0.. {
        let fixture = Fixture { model: original.model.clone(), ..Fixture::new(64 << 20) };
        copy(original.directory.path(), fixture.directory.path());
        let Ok((mut wal, _)) = fixture.open_failing(call).await else { continue };
        let reclaimed = reclaim_all(&mut wal).await;
        drop(wal);
        let findings = fixture.holds_all().await;
        assert!(findings.iter().all(|finding| matches!(finding, Finding::TornTail { .. })), "{findings:?}");
        if reclaimed.is_ok() {
            return assert!(fixture.segments()[0].0 > 1, "nothing was moved");
        }
    }
}

fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() {
            fs::create_dir(&to).expect("a new directory");
            copy(&from, &to);
        } else {
            fs::copy(from, to).expect("a file");
        }
    }
}
