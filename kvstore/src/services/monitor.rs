//! `MONITOR`: streams the commands of this node's clients, and those that scripts call on this node.

use std::{
    collections::BTreeMap,
    fmt::{Display, Write as _},
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use kvstore_engine::{Flags, events::Classes};

use super::{
    acl::may_contain_password,
    catalog::CommandSpec,
    clients::{ClientHandle, Session},
    events::{Consumer, EventFilter},
};
use crate::resp::Args;

#[derive(Debug)]
pub(crate) struct Monitors {
    filter: Arc<EventFilter>,
    clients: RwLock<BTreeMap<u64, Arc<ClientHandle>>>,
    /// Mirrors `!clients.is_empty()`, so that the common case takes no lock.
    is_active: AtomicBool,
}

impl Monitors {
    pub(crate) fn new(filter: Arc<EventFilter>) -> Self {
        Self { filter, clients: RwLock::default(), is_active: AtomicBool::new(false) }
    }

    pub(crate) fn add(&self, session: &Session) {
        let mut clients = self.clients.write().unwrap_or_else(PoisonError::into_inner);
        clients.insert(session.id, Arc::clone(&session.handle));
        self.set_active(true);
    }

    pub(crate) fn remove(&self, session: &Session) {
        if self.is_active.load(Relaxed) {
            let mut clients = self.clients.write().unwrap_or_else(PoisonError::into_inner);
            clients.remove(&session.id);
            self.set_active(!clients.is_empty());
        }
    }

    fn set_active(&self, is_active: bool) {
        self.is_active.store(is_active, Relaxed);
        self.filter.set(Consumer::Monitors, if is_active { Classes::SCRIPT_CALLS } else { Classes::NONE });
    }

    /// Sends a command to all monitors. As in Redis, administrative commands are omitted.
    pub(crate) fn observe(&self, session: &Session, spec: &CommandSpec, args: Args<'_>) {
        if self.is_active.load(Relaxed) && !spec.resolved(args).flags.has(Flags::ADMIN) {
            let is_secret = may_contain_password(args);
            let shown = args
                .from(0)
                .enumerate()
                .map(|(at, arg)| if is_secret && at > 0 { b"(redacted)" } else { arg });
            self.send(session.database, &session.endpoints.peer, shown);
        }
    }

    pub(crate) fn observe_script_call(&self, database: u8, arguments: &[Bytes]) {
        self.send(database, &"lua", arguments.iter().map(|argument| &argument[..]));
    }

    #[cold]
    fn send<'a>(&self, database: u8, origin: &dyn Display, args: impl Iterator<Item = &'a [u8]>) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let seconds = now.as_secs();
        let micros = now.subsec_micros();
        let mut line = format!("+{seconds}.{micros:06} [{database} {origin}]");
        args.for_each(|arg| quote(&mut line, arg));
        let line = Bytes::from(line + "\r\n");
        self.clients
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .for_each(|client| client.push(&line));
    }
}

/// Appends an argument, quoted as in Redis.
fn quote(line: &mut String, arg: &[u8]) {
    line.push_str(" \"");
    for byte in arg {
        let _ = match byte {
            b'"' | b'\\' => write!(line, "\\{}", char::from(*byte)),
            b'\n' => write!(line, "\\n"),
            b'\r' => write!(line, "\\r"),
            b'\t' => write!(line, "\\t"),
            7 => write!(line, "\\a"),
            8 => write!(line, "\\b"),
            b' '..=b'~' => write!(line, "{}", char::from(*byte)),
            _ => write!(line, "\\x{byte:02x}"),
        };
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_as_in_redis() {
        let mut line = String::new();
        quote(&mut line, b"a \"b\" \\ \r\n\t\x07\x08 \x00\xff~");
        assert_eq!(line, r#" "a \"b\" \\ \r\n\t\a\b \x00\xff~""#);
    }
}
