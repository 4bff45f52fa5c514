//! Services whose state is in a database.

#[cfg(unix)]
mod checksums;
mod cluster;
#[cfg(unix)]
mod descriptors;
mod faults;
mod importing;
#[cfg(unix)]
mod integrity;
mod leveldb;
#[cfg(unix)]
mod orders;
#[cfg(unix)]
mod outages;
mod overload;
mod plain;
#[cfg(unix)]
mod processes;
mod recorded;
mod scripts;
mod simulation;
mod sql;
#[cfg(feature = "rusqlite")]
mod synchronous;
mod versions;
#[cfg(unix)]
mod vfs;
mod waiting;
