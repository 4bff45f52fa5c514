//! Hashes the whole contents of a database, for comparing replicas.

use std::{collections::BTreeMap, fmt};

use paxos::Slot;
use sqlx::SqliteConnection;

use super::{digest, rows};

/// The command at which every replica computes a fingerprint. It is not valid CBOR, so it changes nothing, and
/// release 0.2.1 only replies with an error.
pub(super) const COMMAND: &[u8] = b"\xfffingerprint";

/// Hashes of everything in one replica's database. Replicas at the same slot must have equal fingerprints.
///
/// Unlike the digest, it is computed from the stored rows, and covers the schema, virtual tables and full-text
/// indexes. It does not depend on the layout of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fingerprint {
    /// The last slot that had been applied.
    pub slot: Slot,
    /// The hash of each table, by name.
    pub tables: BTreeMap<String, u64>,
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {}", self.slot)?;
        self.tables.iter().try_for_each(|(name, hash)| write!(f, " {name}={hash:016x}"))
    }
}

pub(super) async fn compute(connection: &mut SqliteConnection) -> sqlx::Result<Fingerprint> {
    let slot: i64 = sqlx::query_scalar("SELECT applied FROM paxos_state").fetch_one(&mut *connection).await?;
    let mut tables = BTreeMap::new();
    for source in rows::sources(connection).await? {
        // A sum, which does not depend on the order of the rows.
        let sum: &mut u64 = tables.entry(source.table.clone()).or_default();
        let add = |row: &[digest::Value<'_>]| {
            *sum = sum.wrapping_add(row.iter().fold(0, digest::hash));
            Ok(())
        };
        source.read(connection, add).await?;
    }
    Ok(Fingerprint { slot: Slot(slot.cast_unsigned()), tables })
}
