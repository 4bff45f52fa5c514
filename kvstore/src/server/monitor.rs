//! `MONITOR`: clients that are shown what the clients of this node send.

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

use super::{
    Session, Shared,
    commands::Row,
    session::{End, Line},
    slowlog::has_secret,
};
use crate::{commands::Flags, resp::Args};

/// Who is shown what others send.
#[derive(Debug, Default)]
pub(super) struct Monitors {
    lines: RwLock<BTreeMap<u64, Arc<Line>>>,
    are_there: AtomicBool,
}

impl Monitors {
    /// Shows a client everything from now on.
    pub(super) fn add(&self, session: &Session) {
        let mut lines = self.lines.write().unwrap_or_else(PoisonError::into_inner);
        lines.insert(session.id, Arc::clone(&session.line));
        self.are_there.store(true, Relaxed);
    }

    /// Shows a client nothing any more.
    pub(super) fn remove(&self, session: &Session) {
        if self.are_there.load(Relaxed) {
            let mut lines = self.lines.write().unwrap_or_else(PoisonError::into_inner);
            lines.remove(&session.id);
            self.are_there.store(!lines.is_empty(), Relaxed);
        }
    }
}

impl Shared {
    /// Shows a command to those who want to see them; not those of operators, as in Redis.
    pub(super) fn show(&self, session: &Session, row: &Row, args: Args<'_>) {
        if self.monitors.are_there.load(Relaxed) && !row.part(args).flags.has(Flags::ADMIN) {
            self.show_to_monitors(session, args);
        }
    }

    #[cold]
    fn show_to_monitors(&self, session: &Session, args: Args<'_>) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (seconds, micros) = (now.as_secs(), now.subsec_micros());
        let mut line = format!("+{seconds}.{micros:06} [{} {}]", session.database, session.peer);
        let hides = has_secret(args);
        for (at, arg) in args.from(0).enumerate() {
            quote(&mut line, if hides && at > 0 { b"(redacted)" } else { arg });
        }
        let line = Bytes::from(line + "\r\n");
        let lines = self.monitors.lines.read().unwrap_or_else(PoisonError::into_inner);
        lines.values().filter(|monitor| !monitor.push(&line)).for_each(|monitor| monitor.end_it(End::Behind));
    }
}

/// Appends an argument as Redis shows it.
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
    fn arguments_are_shown_as_redis_shows_them() {
        let mut line = String::new();
        quote(&mut line, b"a \"b\" \\ \r\n\t\x07\x08 \x00\xff~");
        assert_eq!(line, r#" "a \"b\" \\ \r\n\t\a\b \x00\xff~""#);
    }
}
