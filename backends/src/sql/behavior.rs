//! Samples of SQLite's results. They are all that release 0.2.4 records of a group's [version](super::version).
//!
//! A group's behavior is fixed when it is created, imported or restored. It is stored as the `format` of a second row in
//! `paxos_state`, which leaves the schema as earlier releases compare it. Data without that row is from SQLite 3.51.

use std::sync::OnceLock;

use bytes::Bytes;
use sqlx::{AssertSqlSafe, Connection as _, SqliteConnection};
use xxhash_rust::xxh64::xxh64;

/// The command that gives an empty database its behavior. It is not valid CBOR, so earlier releases ignore it.
const PREFIX: &[u8] = b"\xffbehavior";

/// A name, expressions, and their results in SQLite 3.51. Their hashes are stored, so none of this may change.
const PROBES: [(&str, &str, &str); 4] = [
    (
        "float-to-text",
        "39312.53 / 3, 0.1 + 0.2, 1e100, 1e15, json_array(2.0 / 3), quote(1.0 / 7), printf('%.18f %g', 0.1, 1e-5)",
        "13104.1766666667|0.3|1.0e+100|1.0e+15|[0.666666666666667]|1.428571428571428493e-01|0.100000000000000000 1e-05",
    ),
    (
        "arithmetic",
        "CAST('0.1234567890123456789' * 1e18 AS INT), CAST(round(2.675, 2) * 1e17 AS INT), CAST(round(0.15, 1) * \
         1e17 AS INT), '9007199254740993.0' % 10, (SELECT CAST(sum(value) AS INT) FROM \
         json_each('[1e100,1,-1e100]'))",
        "123456789012345680|267000000000000000|10000000000000000|3.0|1",
    ),
    (
        "dates",
        "date('2024-01-31', '+1 month'), datetime(1700000000.9996, 'unixepoch', 'subsec'), strftime('%j %W %V', \
         '2021-01-01'), timediff('2024-03-01', '2023-01-31'), quote(date('2023-02-30'))",
        "2024-03-02|2023-11-14 22:13:21.000|001 00 53|+0001-00-30 00:00:00.000|'2023-03-02'",
    ),
    (
        "strings",
        "upper('aä'), substr('abc', 0, 2), 'Ä' LIKE 'ä', json('{a: 0x10}'), hex(jsonb('[1]')), \
         json_quote(char(1)), concat_ws('-', '', 'a'), printf('%,d %5s', 12345, 'ä')",
        r#"Aä|a|0|{"a":16}|2B1331|"\u0001"|-a|12,345    ä"#,
    ),
];

/// The hash of each probe's results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Behavior([u16; 4]);

impl Behavior {
    pub(super) fn legacy() -> Self {
        Self(PROBES.map(|(.., results)| hash(results)))
    }

    /// The behavior of the SQLite in this program.
    pub(super) async fn own() -> sqlx::Result<Self> {
        static OWN: OnceLock<Behavior> = OnceLock::new();
        if let Some(own) = OWN.get() {
            return Ok(*own);
        }
        let mut connection = SqliteConnection::connect("sqlite::memory:").await?;
        let mut hashes = [0; 4];
        for ((_, expressions, _), hashed) in PROBES.iter().zip(&mut hashes) {
            let probe = sqlx::query_scalar::<_, String>(AssertSqlSafe(format!(
                "SELECT concat_ws('|', {expressions})"
            )));
            *hashed = hash(&probe.fetch_one(&mut connection).await?);
        }
        connection.close().await.map(|()| *OWN.get_or_init(|| Self(hashes)))
    }

    /// The behavior that the group has recorded. `None` while the database is empty.
    pub(super) async fn stored(connection: &mut SqliteConnection) -> sqlx::Result<Option<Self>> {
        let read = sqlx::query_as(
            "SELECT (SELECT format FROM paxos_state ORDER BY rowid LIMIT 1 OFFSET 1),
               EXISTS (SELECT 1 FROM sqlite_schema WHERE name NOT GLOB 'paxos_*')",
        );
        let (bits, has_tables): (Option<i64>, bool) = read.persistent(false).fetch_one(connection).await?;
        Ok(bits.map(Self::from_bits).or(has_tables.then(Self::legacy)))
    }

    pub(super) async fn store(self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let write = sqlx::query(
            "REPLACE INTO paxos_state (rowid, format, applied, digest) SELECT min(rowid) + 1, ?, applied, digest FROM paxos_state",
        );
        write.bind(self.to_bits()).persistent(false).execute(connection).await.map(drop)
    }

    pub(super) fn encode(self) -> Bytes {
        [PREFIX, &self.to_bits().to_be_bytes()].concat().into()
    }

    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        Some(Self::from_bits(i64::from_be_bytes(payload.strip_prefix(PREFIX)?.try_into().ok()?)))
    }

    fn to_bits(self) -> i64 {
        self.0.iter().rev().fold(0, |bits, hash| bits << 16 | i64::from(*hash))
    }

    fn from_bits(bits: i64) -> Self {
        Self([0, 16, 32, 48].map(|shift| (bits >> shift) as u16))
    }
}

fn hash(results: &str) -> u16 {
    xxh64(results.as_bytes(), 0) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_locked_sqlite_differs_from_3_51_only_in_writing_floats() {
        let own = Behavior::own().await.unwrap();
        assert_eq!(Behavior::decode(&own.encode()), Some(own));
        assert!(own.0[0] != Behavior::legacy().0[0] && own.0[1..] == Behavior::legacy().0[1..]);
    }
}
