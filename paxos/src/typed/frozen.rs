//! Snapshots and digests of a typed state. Commands wait only while it is cloned.

use std::{
    any::type_name,
    boxed::Box,
    collections::VecDeque,
    format,
    io::{self, BufReader, BufWriter, Read, Write},
    mem::discriminant,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    thread::scope,
    time::{Duration, Instant},
};

use bytes::{Buf as _, Bytes};

use super::{
    TypedStateMachine,
    codec::{self, Fault, MAX_LEVELS},
};
use crate::{
    snapshot::{Unreadable, joined, on_deep_stack},
    state_machine::{Contents, DigestSource, Digests, MachineError, SnapshotSource, Visit},
    support::{hash, unwind::caught},
};

const SLOW_CLONE: Duration = Duration::from_millis(50);
const CHUNK_BYTES: usize = 256 << 10;

/// Whether cloning the state has been slow. Each clone that exists holds a reference.
#[derive(Clone, Debug, Default)]
pub(super) struct Clones(Arc<AtomicBool>);

impl Clones {
    pub(super) fn freeze<M: Clone>(&self, state: &M, initial: Option<Box<M>>) -> Frozen<M> {
        let began = Instant::now();
        let state = state.clone();
        self.record(began.elapsed());
        Frozen { state, initial, counted: self.clone() }
    }

    fn record(&self, took: Duration) {
        if took >= SLOW_CLONE {
            tracing::warn!(
                millis = took.as_millis() as u64,
                "commands have waited while the state was cloned; keep its large collections in persistent ones, such \
                 as `imbl::OrdMap` (see 'Large state' in the manual)"
            );
        }
        self.0.store(took >= SLOW_CLONE, Relaxed);
    }

    /// Whether a deep copy of a large state exists, or its snapshot is being checked.
    pub(super) fn has_large_one(&self) -> bool {
        Arc::strong_count(&self.0) > 1 && self.0.load(Relaxed)
    }
}

pub(super) struct Frozen<M> {
    state: M,
    /// See `Profile::initial`.
    initial: Option<Box<M>>,
    counted: Clones,
}

impl<M: TypedStateMachine> DigestSource for Frozen<M> {
    fn compute(self: Box<Self>, _: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        self.state.digest().ok_or_else(unserializable)
    }

    fn compute_all(self: Box<Self>, _: &dyn Fn() -> bool) -> Result<Digests, MachineError> {
        let own = digests_of::<M>(self.state.digest().ok_or_else(unserializable)?);
        Ok(match codec::both_digests(&self.state) {
            Ok((whole, strict, ordered)) if whole == own.portable => {
                Digests { strict, ordered_items: Some(ordered), scheme: !own.scheme, ..own }
            }
            // The service's own digest omits something that the initial state lacked.
            _ => own,
        })
    }
}

pub(super) fn digests_of<M: TypedStateMachine>(digest: u64) -> Digests {
    let scheme = hash::mix(hash::of_bytes(type_name::<M>().as_bytes()), M::VERSION.into());
    Digests { scheme, declines_repair: !M::AUTO_REPAIR, ..Digests::new(digest) }
}

fn unserializable() -> MachineError {
    MachineError::new("the state cannot be serialized, or is nested too deeply")
}

/// Missing one comparison is better than holding another copy of a large state.
pub(super) struct Postponed;

impl DigestSource for Postponed {
    fn compute(self: Box<Self>, _: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        Err(MachineError::new("another copy of the state is still in use"))
    }
}

impl<M: TypedStateMachine> Contents for Frozen<M> {
    fn list(self: Box<Self>, visit: &mut Visit<'_>) -> Result<(), MachineError> {
        codec::list(&self.state, visit)
            .map_err(|why| MachineError::new(format!("the state cannot be listed: {why}")))
    }
}

impl<M: TypedStateMachine> SnapshotSource for Frozen<M> {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        let Self { state, initial, counted: _counted } = *self;
        write_spooled(to, Box::new(move |spool| write_and_check(state, initial, spool)))
    }
}

/// Runs `write` on a thread with a deep stack, and stores what it writes.
fn write_spooled(
    to: &mut dyn Write,
    write: Box<dyn FnOnce(Spool) -> io::Result<()> + Send>,
) -> io::Result<()> {
    let (sender, chunks) = mpsc::channel();
    scope(|scope| {
        let writing = on_deep_stack(scope, Box::new(|| write(Spool { chunks: VecDeque::new(), sender })))?;
        // After an error, the closed channel ends the thread.
        let stored = chunks.into_iter().try_for_each(|chunk| to.write_all(&chunk));
        stored.and(joined(writing))
    })
}

/// If `initial` can stand in for it, the clone is dropped before the state is read back.
fn write_and_check<M: TypedStateMachine>(
    state: M,
    initial: Option<Box<M>>,
    mut spool: Spool,
) -> io::Result<()> {
    let mut buffered = BufWriter::with_capacity(CHUNK_BYTES, &mut spool);
    let written = (discriminant(&state), codec::write_with_digest(&state, &mut buffered, MAX_LEVELS)?);
    buffered.into_inner().map_err(io::IntoInnerError::into_error)?;
    let original = initial.filter(|initial| state.is_same(initial)).map_or(state, |initial| *initial);

    let failed = |why: &dyn std::fmt::Display| Unreadable::error(io::ErrorKind::Other, why);
    let read = caught("it panicked", || decode(&mut spool));
    drop(spool);
    let read_back: M = read.map_err(|why| failed(&why))?.map_err(|why| failed(&why))?;
    if (discriminant(&read_back), codec::digest(&read_back, MAX_LEVELS).map_err(|why| failed(&why))?)
        != written
    {
        return Err(failed(
            &"the state changes in a round trip; check that the `default` of each `skip_serializing_if` field \
              equals the skipped value",
        ));
    }
    if !original.is_same(&read_back) {
        return Err(failed(
            &"the state changes in a round trip, according to `is_same`; check for skipped fields and untagged enums",
        ));
    }
    Ok(())
}

/// Sends what is written to the store, and keeps it until it is read.
struct Spool {
    chunks: VecDeque<Bytes>,
    sender: mpsc::Sender<Bytes>,
}

impl Write for Spool {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = Bytes::copy_from_slice(bytes);
        self.sender.send(chunk.clone()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        self.chunks.push_back(chunk);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Spool {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.chunks.pop_front_if(|chunk| chunk.is_empty()).is_some() {}
        self.chunks.front_mut().map_or(Ok(0), |chunk| chunk.reader().read(to))
    }
}

/// Decodes a state on a thread with a deep stack, and reads nothing beyond it.
pub(super) fn read_state<M: TypedStateMachine>(from: &mut dyn Read) -> io::Result<M> {
    let mut state = None;
    read_piped(from, &mut |from| {
        state = Some(decode(from)?);
        Ok(())
    })?;
    Ok(state.expect("`read_piped` succeeds only if decoding has"))
}

/// Takes any source, so that the deserializer of `M` is compiled once.
fn decode<M: TypedStateMachine>(from: &mut dyn Read) -> Result<M, Fault> {
    codec::read(BufReader::new(from), MAX_LEVELS)
}

fn read_piped(
    from: &mut dyn Read,
    read: &mut (dyn FnMut(&mut dyn Read) -> io::Result<()> + Send),
) -> io::Result<()> {
    let (mut reader, writer) = io::pipe()?;
    scope(|scope| {
        let reading = on_deep_stack(scope, Box::new(move || read(&mut reader)))?;
        let mut writer = BufWriter::new(writer);
        let copied = codec::copy(from, &mut writer).and_then(|()| writer.flush());
        // Drop without flushing: bytes are left only if copying failed.
        drop(writer.into_parts());
        let decoded = joined(reading);
        match copied {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => decoded,
        }
    })
}
