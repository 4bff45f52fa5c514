//! Reads a state back while it is written.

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

/// Enough for states that are nested some thousand levels deep, in builds without optimization too. Only what is used of it
/// takes memory.
const DEEP_STACK_BYTES: usize = 256 << 20;

/// So much is handed on at once.
const PIECE_BYTES: usize = 64 << 10;

/// A [`SnapshotSource`] whose bytes are read back while they are written. If that fails the snapshot fails, nothing is
/// trimmed for it, and the group says why: a state that nobody can read would be lost with the log behind it.
///
/// `check` gets the bytes that `source` writes, and should read them as [`restore`](crate::StateMachine::restore) does.
/// Both run beside each other, on threads of their own with 256 MiB of stack, so a state may be nested deep; nothing is
/// held in memory but what `check` keeps.
///
/// ```
/// use paxos::{MachineError, SnapshotSource, snapshot::ReadBack};
/// # use std::io;
/// # struct Frozen(u64);
/// # impl SnapshotSource for Frozen {
/// #     fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> { to.write_all(&self.0.to_le_bytes()) }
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
    /// What `source` writes, if `check` can read it.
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
        let (written, writer) = io::pipe()?;
        let (reader, copy) = io::pipe()?;
        scope(|scope| {
            let writing = on_deep_stack(scope, move || {
                let mut writer = BufWriter::with_capacity(PIECE_BYTES, writer);
                Box::new(source).write_to(&mut writer)?;
                writer.flush()
            })?;
            let checking =
                on_deep_stack(scope, move || check(&mut BufReader::with_capacity(PIECE_BYTES, reader)))?;
            // Afterwards both pipes are closed, and whoever is still at one of them ends.
            let stored = tee(written, to, copy);
            let (wrote, checked) = (joined(writing), joined(checking));
            stored?;
            wrote?;
            checked.map_err(|error| {
                io::Error::new(error.kind(), format!("what it writes cannot be read back: {error}"))
            })
        })
    }
}

/// Copies to both, until the end. An error is that of `to`: whoever reads the copy may stop when he has enough.
fn tee(mut from: impl Read, to: &mut dyn Write, copy: impl Write) -> io::Result<()> {
    let mut copy = Some(copy);
    let mut piece = vec![0; PIECE_BYTES];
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

/// Does something beside the caller that may need much room on the stack.
pub(crate) fn on_deep_stack<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    job: impl FnOnce() -> T + Send + 'scope,
) -> io::Result<ScopedJoinHandle<'scope, T>> {
    Builder::new().name("paxos-snapshot".into()).stack_size(DEEP_STACK_BYTES).spawn_scoped(scope, job)
}

/// What a thread has come to; a panic is an error.
pub(crate) fn joined<T>(thread: ScopedJoinHandle<'_, io::Result<T>>) -> io::Result<T> {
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

    /// Writes so many bytes, or fails behind them.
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
    fn what_can_be_read_back_is_written_whole() {
        assert_eq!(write(Source(0, false), read_all), Ok(0));
        assert_eq!(write(Source(1_000_000, false), read_all), Ok(1_000_000));
        assert_eq!(write(Source(1_000_000, false), |_| Ok(())), Ok(1_000_000), "it need not read all");
    }

    #[test]
    fn what_cannot_be_read_back_is_an_error_that_says_why() {
        let failed = write(Source(1_000_000, false), |_| Err(io::Error::other("too long"))).unwrap_err();
        assert_eq!(failed, "what it writes cannot be read back: too long");
        let failed = write(Source(9, false), |_| panic!("index out of bounds")).unwrap_err();
        assert!(failed.contains("it panicked: index out of bounds"), "{failed}");
        assert_eq!(write(Source(9, true), read_all).unwrap_err(), "the source fails");
    }

    #[test]
    fn a_store_that_fails_is_told_apart() {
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
