//! Support for blocking commands.
//!
//! Nothing blocks in the state machine: a blocking command takes what is available, or replies with a null.
//! In a transaction or script, that reply is final. For a blocked client, the server waits for a write to one
//! of the keys, probes its local replica, and proposes the command only if it would find something.

use std::time::Duration;

use bytes::Bytes;
use kvstore_resp::Args;

use crate::commands::{
    prelude::*,
    stream::{ReadRequest, deliverable},
};
use crate::exec::{Dispatch, Operation, Timeout, reads_nested};
use crate::types::{List, SortedSet};

operations! {
    group = "";

    /// Reports what a blocking command would find, without changing anything: `name operand*`. Replies with
    /// the position and element count of each key that is ready, or else with the command's null or error.
    PROBE = reads_nested(442, probe_query);
}

/// What a blocked client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// An element of a list.
    List,
    /// A member of a sorted set.
    SortedSet,
    /// A new entry of a stream.
    Stream,
    /// An entry that has not been delivered to the consumer group with this name.
    ConsumerGroup(Bytes),
}

/// How a call of a blocking command waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// `None` if it waits indefinitely. An invalid timeout is also `None`; executing the command reports it.
    pub timeout: Option<Duration>,
    /// The argument positions of the keys that it waits for. A destination key is not included.
    pub keys: Vec<usize>,
    /// What it waits for.
    pub awaits: Awaited,
}

impl Wait {
    /// The argument of `CLAIM` in a call of `XREADGROUP`. Such a call can become ready without a write.
    pub fn min_idle(args: Args<'_>) -> Option<&[u8]> {
        stream_option(args, "CLAIM")
    }

    /// Describes a call of `operation`. Returns `None` if it does not block.
    pub fn of(operation: &Operation, args: Args<'_>) -> Option<Self> {
        let (kind, timeout) = operation.blocking?;
        let millis = match timeout {
            Timeout::First => parse_timeout(args.get(1), 0).ok(),
            Timeout::Last => parse_timeout(args.get(args.len().saturating_sub(1)), 0).ok(),
            Timeout::BlockOption => {
                number::integer(stream_option(args, "BLOCK")?).and_then(|millis| millis.try_into().ok())
            }
        };
        let awaits = match kind {
            Kind::Zset => Awaited::SortedSet,
            Kind::Stream if operation.is_write() => Awaited::ConsumerGroup(Bytes::copy_from_slice(
                stream_option(args, "GROUP").unwrap_or_default(),
            )),
            Kind::Stream => Awaited::Stream,
            _ => Awaited::List,
        };
        let keys = awaited_keys(operation, args.len(), |at| args.get(at)).collect();
        Some(Self { timeout: millis.filter(|millis| *millis > 0).map(Duration::from_millis), keys, awaits })
    }
}

/// The value of the last occurrence of the `XREAD` or `XREADGROUP` option `name`. Skips the values of other
/// options, which could be mistaken for `name`.
fn stream_option<'a>(args: Args<'a>, name: &str) -> Option<&'a [u8]> {
    let mut at = 1;
    let mut found = None;
    while at < args.len() && !is(args.get(at), "STREAMS") {
        if is(args.get(at), name) {
            found = Some(args.get(at + 1));
        }
        let options = [("BLOCK", 1), ("COUNT", 1), ("GROUP", 2)];
        at += 1 + options.iter().find(|(option, _)| is(args.get(at), option)).map_or(0, |(_, count)| *count);
    }
    found
}

fn awaited_keys<'a>(
    operation: &Operation,
    len: usize,
    argument: impl Fn(usize) -> &'a [u8],
) -> impl Iterator<Item = usize> {
    let keys = operation.command.keys;
    keys.positions(len, argument).take(if keys == Keys::TWO { 1 } else { usize::MAX })
}

/// A key from which a blocking command could take something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ready {
    /// The position of the key among the command's arguments.
    pub position: usize,
    /// The number of elements that are available.
    pub elements: usize,
}

/// The keys that are ready for the command in `args`, which starts with its name. If there are none, writes
/// the command's reply to `reply`, or returns its error.
pub(crate) fn probe(
    dispatch: &dyn Dispatch,
    ctx: &Context<'_>,
    mut args: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome<Vec<Ready>> {
    let arguments: Vec<&[u8]> = args.clone().collect();
    let operation = dispatch.by_name(args.required()?).ok_or_else(|| invalid("unknown command"))?;
    let kind = operation.blocking.map(|(kind, _)| kind);
    let in_group = kind == Some(Kind::Stream) && operation.is_write();
    let request = in_group.then(|| ReadRequest::parse(ctx, args.clone(), true)).transpose()?;
    let mut ready = Vec::new();
    for position in awaited_keys(operation, arguments.len(), |at| arguments[at]) {
        let key = arguments[position];
        let elements = match (&request, kind) {
            (Some(request), _) => deliverable(ctx, key, request)?,
            // Ignore a type error here. If no other key is ready, the dry run below reports it.
            (None, Some(Kind::List)) => ctx.list(key).map_or(0, List::len),
            (None, _) => ctx.zset(key).map_or(0, SortedSet::len),
        };
        if elements > 0 {
            ready.push(Ready { position, elements });
        }
    }
    if ready.is_empty() && in_group {
        write::null_array(reply);
    } else if ready.is_empty() {
        ctx.dry_run(|ctx| dispatch.execute(ctx, operation, args, reply))?;
    }
    Ok(ready)
}

fn probe_query(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    args: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let ready = probe(dispatch, ctx, args, reply)?;
    if !ready.is_empty() {
        write::array(reply, 2 * ready.len());
        ready
            .iter()
            .flat_map(|key| [key.position, key.elements])
            .for_each(|number| write::count(reply, number as u64));
    }
    Ok(())
}
