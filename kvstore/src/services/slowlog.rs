//! `SLOWLOG`. A command's time is measured from when it was read to its reply.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use super::{acl::may_contain_password, clients::Session};
use crate::{resp::Args, settings::Tuning};

// Commands are truncated as in Redis.
const MAX_ARGS: usize = 32;
const MAX_ARG_BYTES: usize = 128;

#[derive(Clone, Debug)]
pub(crate) struct SlowCommand {
    pub(crate) id: u64,
    /// Unix time in seconds.
    pub(crate) at: u64,
    pub(crate) duration: Duration,
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) client: String,
    pub(crate) client_name: String,
}

#[derive(Debug)]
pub(crate) struct SlowLog {
    tuning: Arc<Tuning>,
    next_id: AtomicU64,
    newest_first: Mutex<VecDeque<SlowCommand>>,
}

impl SlowLog {
    pub(crate) fn new(tuning: Arc<Tuning>) -> Self {
        Self { tuning, next_id: AtomicU64::default(), newest_first: Mutex::default() }
    }

    pub(crate) fn entries(&self) -> MutexGuard<'_, VecDeque<SlowCommand>> {
        self.newest_first.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a command if it was slow.
    pub(crate) fn observe(&self, duration: Duration, args: Args<'_>, session: &Session) {
        if duration.as_micros() >= u128::from(self.tuning.slow_micros.get()) {
            self.record(duration, args, session);
        }
    }

    #[cold]
    fn record(&self, duration: Duration, args: Args<'_>, session: &Session) {
        let redacted = || vec![args.get(0).to_vec(), b"(redacted)".to_vec()];
        let command = SlowCommand {
            id: self.next_id.fetch_add(1, Relaxed),
            at: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
            duration,
            args: if may_contain_password(args) { redacted() } else { truncated(args) },
            client: session.endpoints.peer.to_string(),
            client_name: session.name.clone(),
        };
        let mut entries = self.entries();
        entries.push_front(command);
        entries.truncate(usize::try_from(self.tuning.slow_entries.get()).unwrap_or(usize::MAX));
    }
}

fn truncated(args: Args<'_>) -> Vec<Vec<u8>> {
    let truncate = |arg: &[u8]| match arg.split_at_checked(MAX_ARG_BYTES) {
        Some((kept, rest @ [_, ..])) => {
            [kept, format!("... ({} more bytes)", rest.len()).as_bytes()].concat()
        }
        _ => arg.to_vec(),
    };
    if args.len() <= MAX_ARGS {
        return args.from(0).map(truncate).collect();
    }
    let mut kept: Vec<Vec<u8>> = args.from(0).take(MAX_ARGS - 1).map(truncate).collect();
    kept.push(format!("... ({} more arguments)", args.len() - kept.len()).into_bytes());
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Parser;

    #[test]
    fn long_commands_are_truncated_and_passwords_are_recognized() {
        let parsed = |line: &str, check: fn(Args<'_>)| {
            let mut buffer = format!("{line}\r\n").into_bytes();
            let mut parser = Parser::default();
            parser.parse(&mut buffer).unwrap();
            check(parser.command(0, &buffer));
        };
        parsed(&format!("set k {}", "x".repeat(200)), |args| {
            assert!(truncated(args)[2].ends_with(b"xx... (72 more bytes)") && !may_contain_password(args));
        });
        parsed(&format!("del{}", " k".repeat(40)), |args| {
            let kept = truncated(args);
            assert_eq!((kept.len(), &kept[31][..]), (32, &b"... (10 more arguments)"[..]));
        });
        for line in [
            "auth secret",
            "hello 3 auth ann secret",
            "acl setuser ann >secret",
            "migrate host 1 k 0 1 auth secret",
            "sentinel set master auth-pass secret",
            "Config set requirepass secret",
            "config set timeout 1 masterauth secret",
            "config set timeout requirepass secret",
            "config set tls-key-file-pass secret",
        ] {
            parsed(line, |args| assert!(may_contain_password(args)));
        }
        for line in ["config set timeout 1 maxmemory 1gb", "config get *", "sentinel masters"] {
            parsed(line, |args| assert!(!may_contain_password(args)));
        }
    }
}
