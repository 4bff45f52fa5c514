//! Lists a store, to show where replicas differ.

use paxos::{
    MachineError,
    comparison::{Contents, Visit},
};

use super::{damage::Damage, state::Store};

pub(crate) struct Listed(pub(crate) Store, pub(crate) Damage);

/// A value appears as the digest of its present bytes. If it is intact, that is the cached digest, which releases up to 0.2.6
/// list.
impl Contents for Listed {
    fn list(self: Box<Self>, visit: &mut Visit<'_>) -> Result<(), MachineError> {
        let Self(mut store, damage) = *self;
        damage.check_rest(&store).into_iter().try_for_each(|name| visit(name, "damaged"))?;
        for (database, keyspace) in store.take_databases() {
            // Draining releases the old values of keys that are overwritten meanwhile.
            keyspace.drain(|record| {
                let digest = damage
                    .check_record(record, |_| Ok(()))
                    .map_or_else(|_| "unreadable".into(), |digest| format!("digest {digest:016x}"));
                let expiry = record.expires_at().map_or_default(|time| format!(", expires at {time}"));
                let value = format!("{:?}, {digest}{expiry}", record.kind());
                visit(&format!("db{database} \"{}\"", record.key().escape_ascii()), &value)
            })?;
        }
        Ok(())
    }
}
