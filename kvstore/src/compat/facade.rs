//! Crate-private names that the server still imports from `crate::machine`. Delete this file, and the
//! `key_specs` alias in `commands.rs`, once it imports them from [`kvstore_engine`].

pub(crate) use kvstore_engine::{
    MAX_EXPIRED_PER_TICK as MAX_REMOVED_AT_ONCE,
    acl::{Denied, Patterns},
    glob::matches_within,
};

pub(crate) mod events {
    use kvstore_engine::Machine;
    pub(crate) use kvstore_engine::events::{Classes, Event, Feed, Notification as Heard};
    use paxos::{
        ReadError,
        node::{Group, Read},
        sessions::Sessions,
    };

    pub(crate) fn mark_caught_up(group: &Group) -> impl Future<Output = Result<(), ReadError>> {
        group.inspect(Read::Linearizable, |sessions: &Sessions<Machine>| sessions.machine().mark_caught_up())
    }
}
