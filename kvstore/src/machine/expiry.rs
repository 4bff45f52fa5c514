//! Keys and fields whose time is over are removed.
//!
//! A group has a clock, which goes on with the commands that say what time it is, and only with them: so a key is there, or
//! gone, at the same place of the log on every replica. The node that leads a group proposes
//! [`TICK`](super::operations::TICK) when the earliest deadline is due; that also gives back the memory.

use super::{
    Kind, Refused, State, due::next_deadline, events::Class, keyspace::KEYS_FETCHED_AT_ONCE, values::Tables,
};

/// So many keys and fields one tick removes, on every replica of every release: others wait for no more than that. If more are
/// due, the next tick follows at once.
pub(crate) const MAX_REMOVED_AT_ONCE: usize = 1_000;

impl State {
    /// Gives a key that is there another deadline, or none.
    pub(super) fn set_deadline(&mut self, key: &[u8], deadline: Option<u64>) {
        if let Some(record) = self.space.get(key).cloned() {
            self.store_copy(&record, key, deadline);
        }
    }

    /// Removes keys that are gone, and fields of hashes, the earliest first; returns how many there were.
    pub(super) fn remove_due(&mut self) -> usize {
        let (mut removed, mut keys, mut hashes) = (0, Vec::new(), Vec::new());
        let (clock, revision) = (self.space.clock, self.space.revision);
        for (database, space) in self.databases() {
            (space.clock, space.revision) = (clock, revision);
            let mut due = space.due.take(clock, MAX_REMOVED_AT_ONCE - removed).into_iter();
            for at in 0..due.len() {
                if at % KEYS_FETCHED_AT_ONCE == 0 {
                    space.fetch(due.as_slice().iter().map(|key| &**key));
                }
                let key = due.next().unwrap_or_default();
                if space.get(&key).is_none() && removed < MAX_REMOVED_AT_ONCE {
                    space.pull(&key);
                    removed += 1;
                    keys.push((database, key));
                    continue;
                }
                // Of a hash as many fields are removed as may be; it, and what was to come behind it, has its turn again.
                let most = MAX_REMOVED_AT_ONCE - removed;
                if most > 0 {
                    let fields = |tables: &mut Tables| Ok(tables.remove_gone_fields(clock, most));
                    removed += space.change(&key, Kind::Hash, fields).unwrap_or_default();
                    hashes.push((database, key.clone()));
                }
                let next = space.stored(&key).and_then(next_deadline);
                space.due.change(&key, None, next);
            }
        }
        for (database, key) in keys {
            self.expired(database, &key);
        }
        for (database, key) in hashes {
            self.in_database(database, |state| {
                state.happened(Class::Hash, "hexpired", &key);
                state.tell_if_gone(&key);
            });
        }
        removed
    }

    /// What time it is for a relative deadline. A command that does not say so cannot have one: the clock may have stood
    /// still for hours.
    pub(super) fn time(&self) -> Result<u64, Refused> {
        if self.is_timed {
            Ok(self.now())
        } else {
            Err(Refused::new("LOADING the nodes have not agreed on the time yet"))
        }
    }
}
