//! All backends against the same tests: conformance, crashes, damage, and full disks.

mod conformance;
mod copies;
mod crash;
mod damage;
mod disk_full;
mod faulty;
mod growth;
mod key_value;
mod key_value_limits;
#[cfg(target_os = "linux")]
mod leveldb_state;
mod machine_crashes;
mod opening;
mod plugins;
mod power;
#[cfg(feature = "sql")]
mod services;
mod small_disk;
mod support;
mod systems;
mod violations;
