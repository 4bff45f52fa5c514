//! Lists a store, to show where replicas differ.

use paxos::{
    MachineError,
    comparison::{Contents, Visit},
};

use super::state::Store;

pub(crate) struct Listed(pub(crate) Store);

/// A value appears as its digest, so none is read from disk.
impl Contents for Listed {
    fn list(self: Box<Self>, visit: &mut Visit<'_>) -> Result<(), MachineError> {
        for (database, keyspace) in self.0.databases() {
            for record in keyspace.iter() {
                let expiry =
                    record.expires_at().map(|time| format!(", expires at {time}")).unwrap_or_default();
                let value =
                    format!("{:?}, digest {:016x}{expiry}", record.kind(), record.contribution().digest);
                visit(&format!("db{database} \"{}\"", record.key().escape_ascii()), &value)?;
            }
        }
        Ok(())
    }
}
