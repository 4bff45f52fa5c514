//! `MONITOR`: streams the commands of this node's clients.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use kvstore_engine::Flags;

use super::{
    acl::may_contain_password,
    catalog::CommandSpec,
    clients::{ClientHandle, Session},
};
use crate::resp::Args;

#[derive(Debug, Default)]
pub(crate) struct Monitors {
    clients: RwLock<BTreeMap<u64, Arc<ClientHandle>>>,
    /// Mirrors `!clients.is_empty()`, so that the common case takes no lock.
    is_active: AtomicBool,
}

impl Monitors {
    pub(crate) fn add(&self, session: &Session) {
        let mut clients = self.clients.write().unwrap_or_else(PoisonError::into_inner);
        clients.insert(session.id, Arc::clone(&session.handle));
        self.is_active.store(true, Relaxed);
    }

    pub(crate) fn remove(&self, session: &Session) {
        if self.is_active.load(Relaxed) {
            let mut clients = self.clients.write().unwrap_or_else(PoisonError::into_inner);
            clients.remove(&session.id);
            self.is_active.store(!clients.is_empty(), Relaxed);
        }
    }

    /// Sends a command to all monitors. As in Redis, administrative commands are omitted.
    pub(crate) fn observe(&self, session: &Session, spec: &CommandSpec, args: Args<'_>) {
        if self.is_active.load(Relaxed) && !spec.resolved(args).flags.has(Flags::ADMIN) {
            self.send(session, args);
        }
    }

    #[cold]
    fn send(&self, session: &Session, args: Args<'_>) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (seconds, micros) = (now.as_secs(), now.subsec_micros());
        let mut line = format!("+{seconds}.{micros:06} [{} {}]", session.database, session.endpoints.peer);
        let is_secret = may_contain_password(args);
        for (at, arg) in args.from(0).enumerate() {
            quote(&mut line, if is_secret && at > 0 { b"(redacted)" } else { arg });
        }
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
