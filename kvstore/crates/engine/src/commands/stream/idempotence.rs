//! Idempotent producers: the `IDMP` options of `XADD`, and the commands that manage their state.

use xxhash_rust::xxh3::xxh3_128;

use super::shared::exact_id;
use crate::{
    commands::prelude::*,
    types::{
        Id, encode_fields,
        producers::{Message, Producers, ProducersMut, Settings},
    },
};

operations! {
    group = "stream";
    /// Sets for how long a stream recognizes repeated messages, and how many per producer.
    XCFGSET = writes(721, xcfgset).named("xcfgset", -2, Keys::ONE).fast().access(key::UPDATE);
    /// Gives an existing entry a producer and an idempotent ID.
    XIDMPRECORD = writes(722, xidmprecord).named("xidmprecord", 5, Keys::ONE).deny_oom().fast().timed()
        .access(key::UPDATE);
}

/// Both IDs are stored three times, and must fit a backup block.
const MAX_ID_BYTES: usize = 64 << 10;
/// The rows that a new message usually adds and removes.
const ROWS_PER_MESSAGE: usize = 7;

/// `IDMP producer name`, or `IDMPAUTO producer`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Idempotence<'a> {
    producer: &'a [u8],
    name: Option<&'a [u8]>,
}

impl<'a> Idempotence<'a> {
    /// Whether `option` is one of the two, with enough arguments.
    pub(super) fn begins(option: &[u8], operands: &Operands<'_>) -> bool {
        keyword(option, [("IDMPAUTO", 0), ("IDMP", 1)])
            .is_some_and(|last| operands.clone().nth(last).is_some())
    }

    pub(super) fn parse(option: &[u8], operands: &mut Operands<'a>) -> Outcome<Self> {
        let option = if is(option, "IDMP") { "IDMP" } else { "IDMPAUTO" };
        let mut next = |what| {
            let id = operands.next().filter(|id| !id.is_empty());
            id.ok_or_else(|| invalid(format!("syntax error, {option} requires a non-empty {what} ID")))
        };
        Ok(Self {
            producer: next("producer")?,
            name: (option == "IDMP").then(|| next("idempotent")).transpose()?,
        })
    }

    /// Identifies the message with these fields and values, and charges for recording it.
    pub(super) fn message(self, ctx: &Context<'_>, fields: Operands<'_>) -> Outcome<Message> {
        let name = self.name.map_or_else(|| content_hash(fields).into(), Vec::from);
        if self.producer.len().max(name.len()) > MAX_ID_BYTES {
            return Err(invalid(format!("a producer ID or idempotent ID has at most {MAX_ID_BYTES} bytes")));
        }
        ctx.try_charge(cost::STREAM_WRITE, ROWS_PER_MESSAGE)?;
        ctx.try_charge(cost::MEMBER_BYTES, ROWS_PER_MESSAGE * (self.producer.len() + name.len()))?;
        Ok(Message { producer: self.producer.into(), name })
    }
}

/// Whether the commands come from the source of an import, which has already rejected the duplicates.
pub(super) fn is_replicated(ctx: &Context<'_>) -> bool {
    ctx.behavior().copies_whole_streams && ctx.store().import().is_some()
}

/// The order of the fields does not matter.
fn content_hash(mut fields: Operands<'_>) -> [u8; 16] {
    let pairs = std::iter::from_fn(|| Some([fields.next()?, fields.next()?]));
    pairs.map(|pair| xxh3_128(&encode_fields(pair.into_iter()))).fold(0, u128::wrapping_add).to_le_bytes()
}

fn xcfgset(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let old = Producers::of(ctx.stream(key)?.ok_or(CommandError::NoSuchKey)?).settings().unwrap_or_default();
    let mut seconds = None;
    let mut messages = None;
    while let Some(option) = operands.next() {
        let known = [
            ("IDMP-DURATION", &mut seconds, 86_400, "seconds"),
            ("IDMP-MAXSIZE", &mut messages, 10_000, "entries"),
        ];
        let found = known.into_iter().find(|(name, ..)| is(option, name)).zip(operands.next());
        let ((name, setting, max, unit), value) = found.ok_or(CommandError::Syntax)?;
        if setting.is_some() {
            return Err(invalid(format!("{name} specified multiple times")));
        }
        let value = u64::try_from(integer(value)?).ok().filter(|value| (1..=max).contains(value));
        *setting = Some(value.ok_or_else(|| invalid(format!("{name} must be between 1 and {max} {unit}")))?);
    }
    seconds.or(messages).ok_or_else(|| invalid("At least one parameter must be specified"))?;
    let new = Settings {
        seconds: seconds.unwrap_or(old.seconds),
        messages: messages.unwrap_or(old.messages),
        ..old
    };
    if new != old {
        ctx.update_stream(key, |writer| ProducersMut(writer).configure(new))?;
    }
    reply_ok(reply)
}

fn xidmprecord(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let producer = operands.required()?;
    let name = operands.required()?;
    let id = exact_id(operands.required()?, 0)?;
    let now = ctx.time()?;
    if producer.is_empty() || name.is_empty() {
        let what = if producer.is_empty() { "producer" } else { "idempotent" };
        return Err(invalid(format!("{what} ID must be non-empty")));
    }
    let stream = ctx.stream(key)?.ok_or(CommandError::NoSuchKey)?;
    if id == Id::MIN || (!stream.contains(id) && !is_replicated(ctx)) {
        return Err(invalid("No such message in stream"));
    }
    let message = Idempotence { producer, name: Some(name) }.message(ctx, operands)?;
    let producers = Producers::of(stream);
    let behavior = ctx.behavior();
    match producers.entry_of(&message).filter(|known| *known >= producers.horizon(now) && !is_replicated(ctx))
    {
        None => ctx.update_stream(key, |writer| ProducersMut(writer).record(&message, id, now, behavior))?,
        Some(known) if known == id => {}
        Some(_) => return Err(invalid("IID already exists for this producer with a different stream ID")),
    }
    reply_ok(reply)
}
