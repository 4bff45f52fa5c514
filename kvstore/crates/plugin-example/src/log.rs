//! A [`Storage`] in a redb database. A batch is one transaction, and [`Records`] adds a checksum to each value.

use std::{collections::BTreeMap, fs, io, ops::Range, path::Path};

use async_trait::async_trait;
use bytes::Bytes;
use paxos::{
    Accepted, ClusterId, GroupId, Identity, Incarnation, NodeId, Slot, Storage, StorageError, StorageId,
    WriteBatch, WriteOp,
    record::{GroupRecord, Records, SlotRecord},
    storage::{Finding, IndexEntry, Owner, Recovered, RecoveredGroup, next_incarnation},
};
use redb::{
    Database, Durability, ReadableDatabase as _, ReadableTable as _, TableDefinition, WriteTransaction,
};

/// The cluster, the node, the storage id and the last incarnation.
const STORE: TableDefinition<'_, (), (u64, u64, u64, u64)> = TableDefinition::new("store");
const GROUPS: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("groups");
const SLOTS: TableDefinition<'_, (u32, u64), &[u8]> = TableDefinition::new("slots");
const CACHE_BYTES: usize = 16 << 20;

pub(crate) struct RedbLog {
    database: Database,
    identity: Identity,
    incarnation: Incarnation,
    state: State,
}

enum State {
    Opened,
    Recovered,
    /// After a failed write, it is unknown what has reached the disk.
    Failed(StorageError),
}

/// Lets `?` convert both redb's errors and our own.
struct Error(StorageError);

impl<E: Into<redb::Error>> From<E> for Error {
    fn from(error: E) -> Self {
        Self(match error.into() {
            redb::Error::Io(error) => StorageError::io("using the redb log", error),
            redb::Error::Corrupted(why) => StorageError::Corrupt(why),
            other => StorageError::io("using the redb log", io::Error::other(other.to_string())),
        })
    }
}

fn misuse(what: &str) -> Error {
    Error(StorageError::Misuse(what.into()))
}

impl RedbLog {
    pub(crate) fn open(directory: &Path, owner: Owner) -> Result<Self, StorageError> {
        let log = Self::open_any(directory, owner).map_err(|error| error.0)?;
        let (what, found, expected) = match log.identity {
            Identity { cluster, .. } if cluster != owner.cluster => {
                ("cluster", cluster.to_string(), owner.cluster.to_string())
            }
            Identity { node, .. } if node != owner.node => ("node", node.to_string(), owner.node.to_string()),
            _ => return Ok(log),
        };
        Err(StorageError::WrongIdentity { directory: directory.display().to_string(), what, found, expected })
    }

    fn open_any(directory: &Path, owner: Owner) -> Result<Self, Error> {
        let path = directory.join("log.redb");
        if !path.try_exists()? {
            create(&path, owner)?;
        }
        fs::File::open(directory)?.sync_all()?;
        let database = Database::builder().set_cache_size(CACHE_BYTES).open(path)?;
        let stored = database.begin_read()?.open_table(STORE)?.get(())?.map(|stored| stored.value());
        let (cluster, node, storage, incarnation) =
            stored.ok_or(Error(StorageError::Corrupt("the log has no identity".into())))?;
        let identity =
            Identity { cluster: ClusterId(cluster), node: NodeId(node), storage: StorageId(storage) };
        Ok(Self { database, identity, incarnation: Incarnation(incarnation), state: State::Opened })
    }

    fn check_recovered(&self) -> Result<(), StorageError> {
        match &self.state {
            State::Opened => Err(misuse("recover must be called first").0),
            State::Recovered => Ok(()),
            State::Failed(first) => Err(first.poisoned()),
        }
    }

    /// Commits `change`, or rolls it back if it fails. Any error but a misuse poisons the store.
    fn commit(
        &mut self,
        durability: Durability,
        change: impl FnOnce(&WriteTransaction) -> Result<(), Error>,
    ) -> Result<(), StorageError> {
        let commit = || {
            let mut transaction = self.database.begin_write()?;
            transaction.set_durability(durability)?;
            change(&transaction)?;
            Ok(transaction.commit()?)
        };
        let Err(Error(error)) = commit() else { return Ok(()) };
        if !matches!(error, StorageError::Misuse(_)) {
            self.state = State::Failed(error.clone());
        }
        Err(error)
    }

    /// Verifies every record.
    fn scan(&self) -> Result<(BTreeMap<GroupId, RecoveredGroup>, Vec<Finding>), Error> {
        let records = Records::new(self.identity);
        let transaction = self.database.begin_read()?;
        let mut groups = BTreeMap::new();
        let mut findings = Vec::new();
        let slots = transaction.open_table(SLOTS)?;
        for row in transaction.open_table(GROUPS)?.iter()? {
            let (key, record) = row?;
            let group = GroupId(key.value());
            let GroupRecord { hard_state, trimmed, .. } = decode_group(records, group, record.value())?;
            let mut found = RecoveredGroup { hard_state, trimmed, ..RecoveredGroup::default() };
            for row in slots.range((group.0, 0)..=(group.0, u64::MAX))? {
                let (key, record) = row?;
                let slot = Slot(key.value().1);
                match decode_entry(records, group, slot, record.value()) {
                    Ok(Accepted { ballot, entry }) => {
                        found.index.insert(slot, IndexEntry { ballot, bytes: entry.payload.len() as u32 });
                    }
                    Err(Error(error)) => {
                        found.damaged.push(slot);
                        findings.push(Finding::Damaged { group, detail: error.to_string() });
                    }
                }
            }
            groups.insert(group, found);
        }
        Ok((groups, findings))
    }

    fn entries(
        &self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, Error> {
        let records = Records::new(self.identity);
        let table = self.database.begin_read()?.open_table(SLOTS)?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for row in table.range((group.0, slots.start.0)..(group.0, slots.end.max(slots.start).0))? {
            let (key, record) = row?;
            let slot = Slot(key.value().1);
            let accepted = decode_entry(records, group, slot, record.value())?;
            bytes += accepted.entry.size();
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push((slot, accepted));
        }
        Ok(entries)
    }
}

/// The file gets its name last, so that a crash cannot leave a store without an identity.
fn create(path: &Path, Owner { cluster, node }: Owner) -> Result<(), Error> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, [])?;
    let database = Database::create(&temporary)?;
    let transaction = database.begin_write()?;
    transaction.open_table(STORE)?.insert((), (cluster.0, node.0, fastrand::u64(1..), 0))?;
    transaction.open_table(GROUPS)?;
    transaction.open_table(SLOTS)?;
    transaction.commit()?;
    drop(database);
    Ok(fs::rename(temporary, path)?)
}

fn apply(transaction: &WriteTransaction, records: Records, ops: Vec<WriteOp>) -> Result<(), Error> {
    let mut groups = transaction.open_table(GROUPS)?;
    let mut slots = transaction.open_table(SLOTS)?;
    for op in ops {
        let group = op.group();
        let mut record = Vec::new();
        let before = groups.get(group.0)?.map(|it| decode_group(records, group, it.value())).transpose()?;
        let mut after = before.unwrap_or_default();
        match op {
            WriteOp::HardState { state, .. } if state.promised < after.hard_state.promised => {
                return Err(misuse("a promise must never decrease"));
            }
            WriteOp::HardState { state, .. } => after.hard_state = state,
            WriteOp::Accept { slot: Slot::ZERO, .. } => return Err(misuse("slots start at 1")),
            WriteOp::Accept { slot, .. } if slot <= after.trimmed => {}
            WriteOp::Accept { slot, ballot, entry, .. } => {
                records.encode_entry(group, slot, ballot, &entry, &mut record);
                slots.insert((group.0, slot.0), &*record)?;
            }
            WriteOp::Trim { upto, .. } => {
                after.trimmed = after.trimmed.max(upto);
                slots.retain_in((group.0, 0)..=(group.0, upto.0), |_, _| false)?;
            }
            WriteOp::RemoveGroup { .. } => {
                slots.retain_in((group.0, 0)..=(group.0, u64::MAX), |_, _| false)?;
                groups.remove(group.0)?;
                continue;
            }
        }
        if before != Some(after) {
            record.clear();
            records.encode_group(group, &after, &mut record);
            groups.insert(group.0, &*record)?;
        }
    }
    Ok(())
}

fn decode_group(records: Records, group: GroupId, record: &[u8]) -> Result<GroupRecord, Error> {
    records
        .decode_group(group, record)
        .map_err(|why| Error(StorageError::Corrupt(format!("group {group}: {why}"))))
}

fn decode_entry(records: Records, group: GroupId, slot: Slot, record: &[u8]) -> Result<Accepted, Error> {
    match records.decode_slot(group, slot, &Bytes::copy_from_slice(record)) {
        Ok(SlotRecord::Entry(accepted)) => Ok(accepted),
        other => Err(Error(StorageError::Corrupt(format!("group {group}, slot {slot}: {other:?}")))),
    }
}

#[async_trait]
impl Storage for RedbLog {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        if !matches!(self.state, State::Opened) {
            return self.check_recovered().and(Err(misuse("recover must be called only once").0));
        }
        let (groups, findings) = self.scan().map_err(|error| error.0)?;
        let identity = self.identity;
        let incarnation = next_incarnation(self.incarnation);
        self.commit(Durability::Immediate, |transaction| {
            let stored = (identity.cluster.0, identity.node.0, identity.storage.0, incarnation.0);
            Ok(transaction.open_table(STORE)?.insert((), stored).map(drop)?)
        })?;
        self.state = State::Recovered;
        Ok(Recovered { identity, incarnation, groups, findings })
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        self.check_recovered()?;
        let durability = if batch.sync { Durability::Immediate } else { Durability::None };
        let records = Records::new(self.identity);
        self.commit(durability, |transaction| apply(transaction, records, batch.ops))
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        self.check_recovered()?;
        self.entries(group, slots, max_bytes).map_err(|error| error.0)
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        if matches!(self.state, State::Opened) {
            return Ok(());
        }
        self.write(WriteBatch { sync: true, ops: Vec::new() }).await
    }
}
