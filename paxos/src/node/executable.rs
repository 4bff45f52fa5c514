//! Identifies the running executable. Version numbers would not do, since few programs raise theirs for each deployment.

use std::{
    fs::File,
    hash::{BuildHasher, RandomState},
    io::{self, Read, Seek, SeekFrom},
    sync::LazyLock,
    vec::Vec,
};

use crate::support::hash::{mix, of_bytes};

/// The first sample holds the linker's build ID, if there is one.
const SAMPLES: u64 = 32;
const SAMPLE_BYTES: u64 = 8 << 10;

/// An executable that cannot be read equals no other.
pub(super) static BUILD: LazyLock<u64> = LazyLock::new(|| {
    sample().unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the executable, so every peer counts as another release when states are compared");
        RandomState::new().hash_one(0)
    })
});

fn sample() -> io::Result<u64> {
    // This link stays valid when a deployment replaces the file.
    let mut file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
    let length = file.metadata()?.len();
    let mut bytes = Vec::new();
    for sample in 0..SAMPLES {
        file.seek(SeekFrom::Start(length / SAMPLES * sample))?;
        (&file).take(SAMPLE_BYTES).read_to_end(&mut bytes)?;
    }
    Ok(mix(length, of_bytes(&bytes)))
}
