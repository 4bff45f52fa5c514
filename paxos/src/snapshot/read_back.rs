//! Verifies a snapshot by reading it back while it is written.

use std::{
    any::Any,
    boxed::Box,
    fmt, format,
    io::{self, BufReader, BufWriter, Read, Write},
    string::String,
    thread::{Builder, Scope, ScopedJoinHandle, scope},
    vec,
};

use crate::state_machine::SnapshotSource;

/// Enough for a state nested several thousand levels deep, even in a debug build. Only the part in use takes
/// physical memory.
const DEEP_STACK_BYTES: usize = 256 << 20;

/// The buffer size for copying.
const CHUNK_BYTES: usize = 64 << 10;

/// A [`SnapshotSource`] that is read back while it is written.
///
/// If reading fails, the snapshot fails, the log is not trimmed, and the group reports the reason. Without
/// this check, the log could be trimmed up to an unreadable snapshot, which would lose the state.
///
/// `check` receives the bytes that `source` writes, and should parse them as
/// [`restore`](crate::StateMachine::restore) does. The two run concurrently, each on a thread with a 256 MiB
/// stack, so the state may be deeply nested. The bytes are streamed, so only what `check` keeps stays in
/// memory.
///
/// ```
/// use paxos::{MachineError, SnapshotSource, snapshot::ReadBack};
/// # use std::io;
/// # struct Frozen(u64);
/// # impl SnapshotSource for Frozen {
/// #     fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
/// #         to.write_all(&self.0.to_le_bytes())
/// #     }
/// # }
/// fn read(from: &mut dyn io::Read) -> io::Result<u64> {
///     // ... as `restore` reads it
/// #     let mut bytes = [0; 8];
/// #     from.read_exact(&mut bytes)?;
/// #     Ok(u64::from_le_bytes(bytes))
/// }
///
/// fn snapshot(frozen: Frozen) -> Result<Box<dyn SnapshotSource>, MachineError> {
///     Ok(Box::new(ReadBack::new(frozen, |from| read(from).map(drop))))
/// }
/// # snapshot(Frozen(7)).unwrap().write_to(&mut Vec::new()).unwrap();
/// ```
pub struct ReadBack<S, C> {
    source: S,
    check: C,
}

impl<S, C> ReadBack<S, C>
where
    S: SnapshotSource,
    C: FnOnce(&mut dyn Read) -> io::Result<()> + Send,
{
    /// Wraps `source` so that writing it fails unless `check` can read the output.
    pub const fn new(source: S, check: C) -> Self {
        Self { source, check }
    }
}

impl<S, C> fmt::Debug for ReadBack<S, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadBack").finish_non_exhaustive()
    }
}

impl<S, C> SnapshotSource for ReadBack<S, C>
where
    S: SnapshotSource,
    C: FnOnce(&mut dyn Read) -> io::Result<()> + Send,
{
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        let Self { source, check } = *self;
        write_checked(Box::new(source), Box::new(check), to)
    }
}

type Check<'a> = Box<dyn FnOnce(&mut dyn Read) -> io::Result<()> + Send + 'a>;

fn write_checked(
    source: Box<dyn SnapshotSource + '_>,
    check: Check<'_>,
    to: &mut dyn Write,
) -> io::Result<()> {
    let (written, writer) = io::pipe()?;
    let (reader, copy) = io::pipe()?;
    scope(|scope| {
        let write = move || {
            let mut writer = BufWriter::with_capacity(CHUNK_BYTES, writer);
            source.write_to(&mut writer)?;
            writer.flush()
        };
        let writing = on_deep_stack(scope, Box::new(write))?;
        let read = move || check(&mut BufReader::with_capacity(CHUNK_BYTES, reader));
        let checking = on_deep_stack(scope, Box::new(read))?;
        // `tee` closes both pipes when it returns, which unblocks both threads.
        let stored = tee(written, to, copy);
        let wrote = joined(writing);
        let checked = joined(checking);
        stored?;
        wrote?;
        checked.map_err(|error| Unreadable::error(error.kind(), &error))
    })
}

/// The error of a source that has written all its bytes, but cannot read them back.
#[derive(Debug, thiserror::Error)]
#[error("the snapshot cannot be read back: {0}")]
pub(crate) struct Unreadable(String);

impl Unreadable {
    pub(crate) fn error(kind: io::ErrorKind, why: &dyn fmt::Display) -> io::Error {
        io::Error::new(kind, Self(format!("{why}")))
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<Self>)
    }
}

/// Copies `from` to both `to` and `copy`. Errors from `copy` are ignored, since its reader may stop early.
fn tee(mut from: impl Read, to: &mut dyn Write, copy: impl Write) -> io::Result<()> {
    let mut copy = Some(copy);
    let mut piece = vec![0; CHUNK_BYTES];
    loop {
        let length = from.read(&mut piece)?;
        if length == 0 {
            return Ok(());
        }
        let piece = &piece[..length];
        to.write_all(piece)?;
        copy = copy.and_then(|mut copy| copy.write_all(piece).is_ok().then_some(copy));
    }
}

/// Runs `job` on a scoped thread with a large stack.
pub(crate) fn on_deep_stack<'scope>(
    scope: &'scope Scope<'scope, '_>,
    job: Box<dyn FnOnce() -> io::Result<()> + Send + 'scope>,
) -> io::Result<ScopedJoinHandle<'scope, io::Result<()>>> {
    Builder::new().name("paxos-snapshot".into()).stack_size(DEEP_STACK_BYTES).spawn_scoped(scope, job)
}

/// Joins a thread, converting a panic into an error.
pub(crate) fn joined(thread: ScopedJoinHandle<'_, io::Result<()>>) -> io::Result<()> {
    let message = |panic: Box<dyn Any + Send>| {
        let text = panic.downcast_ref::<&str>().map(|text| String::from(*text));
        text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
    };
    thread.join().unwrap_or_else(|panic| Err(io::Error::other(format!("it panicked: {}", message(panic)))))
}

#[cfg(test)]
mod tests {
    use std::{string::ToString, vec::Vec};

    use super::*;

    /// Writes the given number of bytes, and then optionally fails.
    struct Source(usize, bool);

    impl SnapshotSource for Source {
        fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
            to.write_all(&vec![7; self.0])?;
            if self.1 { Err(io::Error::other("the source fails")) } else { Ok(()) }
        }
    }

    fn read_all(from: &mut dyn Read) -> io::Result<()> {
        let mut all = Vec::new();
        from.read_to_end(&mut all)?;
        if all.iter().all(|byte| *byte == 7) { Ok(()) } else { Err(io::Error::other("other bytes")) }
    }

    fn write(source: Source, check: fn(&mut dyn Read) -> io::Result<()>) -> Result<usize, String> {
        let mut to = Vec::new();
        let written = Box::new(ReadBack::new(source, check)).write_to(&mut to);
        written.map(|()| to.len()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_readable_snapshot_is_written_completely() {
        assert_eq!(write(Source(0, false), read_all), Ok(0));
        assert_eq!(write(Source(1_000_000, false), read_all), Ok(1_000_000));
        assert_eq!(write(Source(1_000_000, false), |_| Ok(())), Ok(1_000_000), "it need not read all");
    }

    #[test]
    fn an_unreadable_snapshot_fails_with_the_reason() {
        let failed = write(Source(1_000_000, false), |_| Err(io::Error::other("too long"))).unwrap_err();
        assert_eq!(failed, "the snapshot cannot be read back: too long");
        let failed = write(Source(9, false), |_| panic!("index out of bounds")).unwrap_err();
        assert!(failed.contains("it panicked: index out of bounds"), "{failed}");
        assert_eq!(write(Source(9, true), read_all).unwrap_err(), "the source fails");
    }

    #[test]
    fn a_store_error_keeps_its_kind() {
        struct Full;
        impl Write for Full {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(io::ErrorKind::StorageFull.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let failed = Box::new(ReadBack::new(Source(1_000_000, false), read_all)).write_to(&mut Full);
        assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
