//! What a cluster survives: crashes, damaged disks, copied nodes, upgrades, and data from earlier releases.

mod accidents;
mod bounded_reads;
#[cfg(feature = "wal")]
mod capacity;
mod changes;
mod crashes;
mod damage;
#[cfg(all(target_os = "linux", feature = "wal", feature = "fjall"))]
mod descriptors;
#[cfg(feature = "wal")]
mod divergence;
mod everything;
mod eviction;
mod failover;
#[cfg(all(target_os = "linux", feature = "wal", feature = "fjall"))]
mod flipped_bits;
mod identity;
mod load;
mod own_files;
mod passwords;
#[cfg(all(target_os = "linux", feature = "wal", feature = "fjall"))]
mod point_in_time;
#[cfg(feature = "wal")]
mod poison;
mod readiness;
mod released;
mod restored_settings;
#[cfg(all(target_os = "linux", feature = "wal", feature = "fjall"))]
mod sharding;
mod threads;
mod upgrade;
mod users;
#[cfg(all(feature = "wal", feature = "fjall"))]
mod value_cache;
#[cfg(feature = "wal")]
mod witness;
