//! Writes to a blob store as a node does, and measures the cost.

use std::{
    fmt, fs, io,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use kvstore_blobs::{BlobId, BlobStore};

pub(super) const BLOB_BYTES: usize = 4096;
/// Blobs per put.
const BATCH: usize = 64;
/// Puts per checkpoint. A node syncs at a checkpoint, and then deletes the blobs that it has replaced.
const CHECKPOINT: usize = 128;
const OVERWRITES: usize = 3;

/// Rates are in blobs per second, space is relative to the live data, and memory is in bytes.
#[derive(Debug)]
pub(super) struct Costs {
    pub(super) fill_rate: f64,
    pub(super) replace_rate: f64,
    pub(super) write_amplification: f64,
    pub(super) filled_space: f64,
    pub(super) aged_space: f64,
    pub(super) peak_memory: f64,
}

impl fmt::Display for Costs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fill_rate, replace_rate, write_amplification, filled_space, aged_space, peak_memory } =
            self;
        write!(
            f,
            "{fill_rate} {replace_rate} {write_amplification} {filled_space} {aged_space} {peak_memory}"
        )
    }
}

impl Costs {
    /// The inverse of `Display`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<f64> = text.split(' ').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [fill_rate, replace_rate, write_amplification, filled_space, aged_space, peak_memory] =
            numbers.try_into().ok()?;
        Some(Self { fill_rate, replace_rate, write_amplification, filled_space, aged_space, peak_memory })
    }
}

/// Fills an empty store with `blobs` blobs of group 0, and then replaces random ones.
pub(super) fn age(store: &dyn BlobStore, blobs: usize) -> io::Result<Costs> {
    let mut writer = Writer { store, live: vec![None; blobs], next: 0 };
    let data = (blobs * BLOB_BYTES) as f64;
    let fill_rate = writer.write((0..blobs).collect())?;
    let filled_space = store.disk_usage()? as f64 / data;
    let mut random = fastrand::Rng::with_seed(1);
    let keys = (0..OVERWRITES * blobs).map(|_| random.usize(..blobs)).collect();
    let replace_rate = thread::scope(|scope| {
        let writing = scope.spawn(|| writer.write(keys));
        while !writing.is_finished() {
            thread::sleep(Duration::from_secs(1));
            store.reclaim()?;
        }
        writing.join().expect("the writer does not panic")
    })?;
    Ok(Costs {
        fill_rate,
        replace_rate,
        write_amplification: statistic("io", "write_bytes:") / (data * (OVERWRITES + 1) as f64),
        filled_space,
        aged_space: store.disk_usage()? as f64 / data,
        peak_memory: statistic("status", "VmHWM:") * 1024.0,
    })
}

struct Writer<'a> {
    store: &'a dyn BlobStore,
    /// The blob of each key.
    live: Vec<Option<BlobId>>,
    next: u64,
}

impl Writer<'_> {
    /// Gives each of `keys` a new blob, and returns the rate in blobs per second.
    fn write(&mut self, keys: Vec<usize>) -> io::Result<f64> {
        let mut bytes = vec![0; BATCH * BLOB_BYTES];
        fastrand::fill(&mut bytes);
        let start = Instant::now();
        for interval in keys.chunks(BATCH * CHECKPOINT) {
            let mut replaced = Vec::new();
            for keys in interval.chunks(BATCH) {
                let mut batch = Vec::new();
                for (&key, blob) in keys.iter().zip(bytes.chunks(BLOB_BYTES)) {
                    let id = BlobId::new(0, self.next);
                    self.next += 1;
                    replaced.extend(self.live[key].replace(id));
                    batch.push((id, blob));
                }
                self.store.put(&batch)?;
            }
            self.store.sync()?;
            self.store.delete(&replaced)?;
        }
        self.store.sync()?;
        Ok(keys.len() as f64 / start.elapsed().as_secs_f64())
    }
}

/// A number from a file in `/proc/self`, or NaN on other systems.
fn statistic(file: &str, label: &str) -> f64 {
    let text = fs::read_to_string(Path::new("/proc/self").join(file)).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(label));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(f64::NAN)
}

/// Makes the next reads of the files under `path` go to the disk.
pub(super) fn drop_page_cache(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| drop_page_cache(&entry?.path()));
    }
    // The engine may have deleted the file meanwhile.
    #[cfg(target_os = "linux")]
    if let Ok(file) = fs::File::open(path) {
        rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}
