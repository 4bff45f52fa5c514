//! Checks that a store frees what it has trimmed.

use std::{fs, path::Path, vec, vec::Vec};

use bytes::Bytes;

use super::{Failure, OWNER, Opened, Outcome, Place, support::*};
use crate::types::{GroupId, Slot};

const BATCH_BYTES: u64 = 256 << 10;

/// Appends, reads and trims many times the size of the live log, and fails if the store's consumption keeps growing.
/// One more group is idle and never trims.
///
/// ```
/// # async fn example(path: &std::path::Path, open: impl paxos::testing::storage::Place) {
/// use paxos::testing::storage::{Endurance, directory_bytes};
///
/// let peak = Endurance::default().run(open, || directory_bytes(path)).await.unwrap();
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Endurance {
    /// The number of groups that are written. The default is 4.
    pub groups: u32,
    /// The size of each entry's payload. The default is 16 KiB.
    pub entry_bytes: usize,
    /// A group trims three quarters of its log when that reaches its share of this size. The default is 8 MiB.
    pub live_bytes: u64,
    /// The payload to write. The store must reach its final size within half of it, including what it preallocates.
    /// The default is 256 MiB.
    pub total_bytes: u64,
}

impl Default for Endurance {
    fn default() -> Self {
        Self { groups: 4, entry_bytes: 16 << 10, live_bytes: 8 << 20, total_bytes: 256 << 20 }
    }
}

impl Endurance {
    /// Runs the check in an empty `place`, inside a tokio runtime. `consumed` is called after each write, and
    /// returns the bytes that the store takes, on disk or in memory. Returns its highest value.
    ///
    /// # Errors
    ///
    /// Fails if the second half of the run raises that peak by more than an eighth of what it writes, or if an
    /// entry is lost.
    pub async fn run(
        &self,
        mut place: impl Place,
        mut consumed: impl FnMut() -> u64,
    ) -> Result<u64, Failure> {
        let groups = u64::from(self.groups);
        let entry_bytes = self.entry_bytes as u64;
        ensure!(
            groups > 0
                && entry_bytes > 0
                && self.total_bytes / 4 >= self.live_bytes.max(groups.saturating_mul(entry_bytes)),
            "{self:?} needs at least one group and one byte per entry, and a total of four times the live log"
        );
        let entries = self.total_bytes / entry_bytes;
        let max_live = (self.live_bytes / groups / entry_bytes).max(1);
        let idle = GroupId(self.groups);
        let mut opened = Opened::recover(place.open(OWNER)?).await?;
        opened.write(vec![accept_entry(idle, 1, 1, commands(self.payload(idle, 1)))]).await?;
        // Each group's trim point and last slot.
        let mut logs = vec![(0, 0); self.groups as usize];
        let mut peaks = [0, 0];
        let mut ops = Vec::new();
        let mut batched = 0;
        for number in 0..entries {
            let group = GroupId((number % groups) as u32);
            let (trimmed, last) = &mut logs[group.0 as usize];
            *last += 1;
            ops.push(accept_entry(group, *last, 1, commands(self.payload(group, *last))));
            // The first trims are staggered.
            let early = if *trimmed == 0 { max_live * u64::from(group.0) / groups * 3 / 4 } else { 0 };
            if *last - *trimmed + early > max_live {
                *trimmed = *last - max_live.div_ceil(4);
                ops.extend([hard_state(group, 1, *last), trim(group, *trimmed)]);
            }
            batched += entry_bytes;
            if batched >= BATCH_BYTES || number + 1 == entries {
                ops.sort_by_key(crate::WriteOp::group);
                opened.write(core::mem::take(&mut ops)).await?;
                let peak = &mut peaks[usize::from(number >= entries / 2)];
                *peak = consumed().max(*peak);
                batched = 0;
                self.holds(&mut opened, group, *trimmed + 1).await?;
            }
        }
        drop(opened);
        let mut opened = Opened::recover(place.open(OWNER)?).await?;
        for (group, (trimmed, last)) in (0..).map(GroupId).zip(logs.into_iter().chain([(0, 1)])) {
            let slots = opened.group(group)?.index.keys().map(|slot| slot.0);
            ensure!(
                slots.eq(trimmed + 1..=last),
                "after a restart, group {group} has other slots than {} to {last}",
                trimmed + 1
            );
            self.holds(&mut opened, group, last).await?;
        }
        opened.storage.close().await?;
        let [early, late] = peaks;
        ensure!(
            late <= early.saturating_add(self.total_bytes / 16),
            "the store keeps growing: it took up to {early} bytes in the first half of {self:?}, and {late} in the second"
        );
        Ok(early.max(late))
    }

    /// Incompressible, and different for each entry.
    fn payload(&self, group: GroupId, slot: u64) -> Bytes {
        let mut bytes = vec![0; self.entry_bytes];
        fastrand::Rng::with_seed(u64::from(group.0) << 40 ^ slot).fill(&mut bytes);
        bytes.into()
    }

    async fn holds(&self, opened: &mut Opened, group: GroupId, slot: u64) -> Outcome {
        let read = opened.storage.read(group, Slot(slot)..Slot(slot + 1), 0).await?;
        let is_right =
            matches!(&read[..], [(_, accepted)] if accepted.entry.payload == self.payload(group, slot));
        ensure!(is_right, "slot {slot} of group {group} does not have the entry that was written");
        Ok(())
    }
}

/// The total length of the files below `path`.
///
/// # Panics
///
/// If `path` cannot be listed.
pub fn directory_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).unwrap_or_else(|error| panic!("listing {}: {error}", path.display()));
    // A store may delete files in the background.
    let found = entries.flatten().filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)));
    found.map(|(path, found)| if found.is_dir() { directory_bytes(&path) } else { found.len() }).sum()
}
