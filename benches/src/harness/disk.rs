//! The reference row: what the disk can do without any storage engine.

use std::{
    fs::File,
    io::{Seek, Write},
    iter,
    time::{Duration, Instant},
};

use super::{
    inspection::Inspection,
    plan::Plan,
    subject::{Subject, Until, Workload, payload},
};
use crate::directories::Directories;

pub(super) const NAME: &str = "disk (reference)";
const FILE_BYTES: u64 = 64 << 20;
const PAGE_BYTES: u64 = 4_096;

/// Stores one commit of every client with one write and one sync. It overwrites a file in a circle, so that a
/// sync allocates no blocks.
pub(super) struct Disk {
    file: File,
    file_bytes: u64,
    workload: Workload,
    writes: u64,
    _directories: Directories,
}

impl Disk {
    pub(super) fn new(workload: Workload, plan: Plan) -> Self {
        let mut directories = Directories::default();
        let mut file = File::create(directories.create().join("file")).expect("a file can be created");
        let file_bytes = plan.scale(FILE_BYTES);
        // Larger writes would get larger units of the page cache, which a small write then dirties as a
        // whole.
        for page in 0..file_bytes / PAGE_BYTES {
            file.write_all(&payload(page, PAGE_BYTES)).expect("the disk is written");
        }
        file.sync_all().expect("the disk is synced");
        Self { file, file_bytes, workload, writes: 0, _directories: directories }
    }
}

impl Subject for Disk {
    fn age(&mut self) {}

    fn commit(&mut self, until: Until) -> Vec<Duration> {
        let Workload { commit_bytes, clients, .. } = self.workload;
        let bytes = commit_bytes * clients;
        let mut latencies = Vec::new();
        while !until.is_reached(latencies.len() / clients as usize) {
            if self.writes.is_multiple_of((self.file_bytes / bytes).max(1)) {
                self.file.rewind().expect("a file is seekable");
            }
            self.writes += 1;
            let data = payload(self.writes, bytes);
            let began = Instant::now();
            self.file.write_all(&data).and_then(|()| self.file.sync_data()).expect("the disk is written");
            latencies.extend(iter::repeat_n(began.elapsed(), clients as usize));
        }
        latencies
    }

    fn finish(self: Box<Self>) -> Option<Inspection> {
        Some(Inspection::default())
    }
}
