//! The declaration of an operation: its opcode, its handler, and the command by which clients call it.

use bytes::BytesMut;
use kvstore_resp::Args;

use super::{context::Context, cost};
use crate::spec::{
    Call, ClusterVersion, Command, Flags, KeyFlags, KeySpecs, Keys, Malformed, Opcode, Operands, Outcome,
    codec,
};
use crate::store::{Edge, Kind};

type ReadHandler = fn(&Context<'_>, Operands<'_>, &mut BytesMut) -> Outcome;
type WriteHandler = fn(&mut Context<'_>, Operands<'_>, &mut BytesMut) -> Outcome;
type NestedHandler = fn(&dyn Dispatch, &mut Context<'_>, Operands<'_>, &mut BytesMut) -> Outcome;

/// The implementation of an operation. On success it has appended its reply to the buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Handler {
    Read(ReadHandler),
    Write(WriteHandler),
    /// Executes other operations.
    Nested(NestedHandler),
}

/// The dispatcher, as seen by operations that execute other operations.
pub(crate) trait Dispatch {
    fn by_opcode(&self, code: Opcode) -> Option<&'static Operation>;

    fn by_name(&self, name: &[u8]) -> Option<&'static Operation>;

    fn execute(
        &self,
        ctx: &mut Context<'_>,
        operation: &Operation,
        operands: Operands<'_>,
        reply: &mut BytesMut,
    ) -> Outcome;

    /// Executes a command given by its name and arguments, at the cost that it has in the log.
    fn call(
        &self,
        ctx: &mut Context<'_>,
        args: &mut dyn Iterator<Item = &[u8]>,
        reply: &mut BytesMut,
    ) -> Outcome {
        let operation = args.next().and_then(|name| self.by_name(name)).ok_or(Malformed)?;
        ctx.charge(cost::COMMAND, 1);
        codec::with_operands(args, |operands| self.execute(ctx, operation, operands, reply))
    }
}

/// Where a blocking command has its timeout.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timeout {
    /// The first argument, in seconds.
    First,
    /// The last argument, in seconds.
    Last,
    /// After `BLOCK`, in milliseconds. Without that option the command does not block.
    BlockOption,
}

/// What a command does to its keys, for ACL checks and `COMMAND INFO`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyAccess {
    /// As the command's flags imply.
    Implied,
    Fixed(KeySpecs),
    BySubcommand(fn(&[u8]) -> KeyFlags),
    /// The declared flags, and a function that computes the actual ones. It receives all arguments, starting
    /// with the command's name.
    ByOptions(KeyFlags, fn(&mut dyn Iterator<Item = &[u8]>) -> KeyFlags),
}

impl KeyAccess {
    /// The key specifications, as far as they can be determined without looking at the command's options.
    pub(crate) fn specs(self, subcommand: &[u8], flags: Flags) -> KeySpecs {
        match self {
            Self::Implied => KeySpecs::implied_by(flags),
            Self::Fixed(specs) => specs,
            Self::BySubcommand(flags) => KeySpecs::all(flags(subcommand)),
            Self::ByOptions(declared, _) => KeySpecs::all(declared),
        }
    }

    /// A call of `command` with `len` arguments.
    pub(crate) fn call<'a, A: Fn(usize) -> &'a [u8]>(
        self,
        command: &Command,
        len: usize,
        argument: A,
    ) -> Call<'_, A> {
        let specs = match self {
            Self::ByOptions(_, flags) => KeySpecs::all(flags(&mut (0..len).map(&argument))),
            _ => self.specs(if len > 1 { argument(1) } else { b"" }, command.flags),
        };
        Call { specs, command, len, argument }
    }
}

/// Which stored values a call reads, for predicting whether it waits for the disk. This is only a hint.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loads {
    /// Any part of the values of its keys. For a query, a trial run shows which.
    Keys,
    /// Parts that a trial run cannot narrow down: the whole value, or members chosen at random.
    Anywhere,
    /// One end of a list or a stream. Usually only the ends of a long queue are in memory.
    Edge(Edge),
    /// It replaces or deletes values without reading them.
    Nothing,
    /// Values of keys that it does not declare.
    Undeclared,
}

impl Loads {
    pub(crate) const FIRST: Self = Self::Edge(Edge::First);
    pub(crate) const LAST: Self = Self::Edge(Edge::Last);
}

#[derive(Clone, Copy, Debug)]
enum LoadHint {
    Fixed(Loads),
    ByOperands(fn(Operands<'_>) -> Loads),
}

/// Something that the state machine can execute.
#[derive(Clone, Copy, Debug)]
pub struct Operation {
    /// The opcode. It is stored in logs, so it never changes its meaning and is never reused.
    pub code: Opcode,
    /// The first cluster version that has the operation.
    pub since: ClusterVersion,
    /// How clients call it. The name is empty if they cannot.
    pub command: Command,
    pub(crate) handler: Handler,
    pub(crate) key_access: KeyAccess,
    /// For a blocking command, the type of value that it waits for.
    pub(crate) blocking: Option<(Kind, Timeout)>,
    /// Another operation has the same opcode.
    pub(crate) is_alias: bool,
    is_slow: bool,
    is_script: bool,
    /// Whether the dispatcher counts a call as an access to its keys.
    pub(crate) touches_keys: bool,
    /// Its result can be much larger than its operands, so it is rolled back if it exceeds the overdraft of the
    /// memory limit.
    pub(crate) is_amplifying: bool,
    /// Its reply is short, and it allocates little more than its operands and the pages that lead to them.
    is_light: bool,
    load_hint: LoadHint,
    /// With at least this many operands, it needs a timestamp.
    timed_from: usize,
    /// The equivalent for calls without a `STORE` option.
    read_only_variant: Option<&'static Self>,
}

pub(crate) const fn reads(code: Opcode, handler: ReadHandler) -> Operation {
    Operation::new(code, Handler::Read(handler), Flags::READONLY)
}

pub(crate) const fn writes(code: Opcode, handler: WriteHandler) -> Operation {
    Operation::new(code, Handler::Write(handler), Flags::WRITE)
}

/// The handler receives a context that rejects writes.
pub(crate) const fn reads_nested(code: Opcode, handler: NestedHandler) -> Operation {
    Operation::new(code, Handler::Nested(handler), Flags::READONLY)
}

pub(crate) const fn writes_nested(code: Opcode, handler: NestedHandler) -> Operation {
    Operation::new(code, Handler::Nested(handler), Flags::WRITE)
}

impl Operation {
    /// Whether it changes the store, and so must be proposed.
    #[inline]
    pub const fn is_write(&self) -> bool {
        self.command.flags.has(Flags::WRITE)
    }

    /// Whether it belongs to the `EVAL` or `FCALL` family, whose calls are checked against the user's
    /// permissions while the script runs.
    #[inline]
    pub const fn is_script(&self) -> bool {
        self.is_script
    }

    /// Whether it can take long enough that it must not run in the event loop.
    #[inline]
    pub const fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Whether a call with this many operands needs a timestamp in its header.
    #[inline]
    pub const fn needs_time(&self, operands: usize) -> bool {
        operands >= self.timed_from
    }

    /// The operation to use for these arguments: a read-only one if that is enough, as for `SORT` without
    /// `STORE`.
    #[inline]
    pub fn resolve(&'static self, args: Args<'_>) -> &'static Self {
        self.read_only_variant.filter(|_| self.command.keys.of(args).count() == 1).unwrap_or(self)
    }

    /// The values that a call with these operands reads.
    pub(crate) fn loads_of(&self, operands: Operands<'_>) -> Loads {
        match self.load_hint {
            LoadHint::Fixed(loads) => loads,
            LoadHint::ByOperands(loads) => loads(operands),
        }
    }

    /// Whether a call with these operands is [light](crate::is_light_write). An option may ask for the old value.
    pub(crate) fn is_light_with(&self, operands: Operands<'_>) -> bool {
        let KeyAccess::ByOptions(_, flags) = self.key_access else { return self.is_light };
        let mut args = std::iter::once(self.command.name.as_bytes()).chain(operands);
        self.is_light && !flags(&mut args).names.contains(&"access")
    }

    const fn new(code: Opcode, handler: Handler, flags: Flags) -> Self {
        Self {
            code,
            // Cluster version 1 has one-byte opcodes, and version 2 added those up to 551.
            since: match code {
                ..=255 => ClusterVersion::FIRST,
                256..=551 => ClusterVersion::V2,
                552..=699 => ClusterVersion::V4,
                700..=719 => ClusterVersion::V5,
                720..=739 => ClusterVersion::V6,
                740..=759 => ClusterVersion::V7,
                760 => ClusterVersion::V8,
                _ => ClusterVersion::V9,
            },
            command: Command { name: "", arity: 0, keys: Keys::NONE, flags, group: "", summary: "" },
            handler,
            key_access: KeyAccess::Implied,
            blocking: None,
            is_alias: false,
            is_slow: false,
            is_script: false,
            touches_keys: true,
            is_amplifying: false,
            is_light: false,
            load_hint: LoadHint::Fixed(Loads::Keys),
            timed_from: usize::MAX,
            read_only_variant: None,
        }
    }

    /// Exposes the operation to clients as a command. See [`Command`] for the parameters.
    pub(crate) const fn named(mut self, name: &'static str, arity: isize, keys: Keys) -> Self {
        self.command.name = name;
        self.command.arity = arity;
        self.command.keys = keys;
        self
    }

    /// The same operation under another name.
    pub(crate) const fn alias(mut self, name: &'static str) -> Self {
        self.command.name = name;
        self.is_alias = true;
        self
    }

    pub(crate) const fn documented(mut self, group: &'static str, summary: &'static str) -> Self {
        self.command.group = group;
        self.command.summary = summary;
        self
    }

    pub(crate) const fn flags(mut self, flags: Flags) -> Self {
        self.command.flags = self.command.flags.and(flags);
        self
    }

    pub(crate) const fn fast(self) -> Self {
        self.flags(Flags::FAST)
    }

    pub(crate) const fn slow(self) -> Self {
        Self { is_slow: true, ..self }
    }

    /// As in Redis, a call does not affect eviction.
    pub(crate) const fn no_touch(self) -> Self {
        Self { touches_keys: false, ..self }
    }

    pub(crate) const fn deny_oom(self) -> Self {
        self.flags(Flags::DENYOOM)
    }

    pub(crate) const fn amplifying(self) -> Self {
        Self { is_amplifying: true, ..self }
    }

    pub(crate) const fn light(self) -> Self {
        Self { is_light: true, ..self }
    }

    pub(crate) const fn loads(self, loads: Loads) -> Self {
        Self { load_hint: LoadHint::Fixed(loads), ..self }
    }

    pub(crate) const fn loads_by_operands(self, loads: fn(Operands<'_>) -> Loads) -> Self {
        Self { load_hint: LoadHint::ByOperands(loads), ..self }
    }

    pub(crate) const fn movable_keys(self) -> Self {
        self.flags(Flags::MOVABLEKEYS)
    }

    pub(crate) const fn blocks(self, kind: Kind, timeout: Timeout) -> Self {
        Self { blocking: Some((kind, timeout)), ..self.flags(Flags::BLOCKING) }
    }

    pub(crate) const fn script(self, name: &'static str) -> Self {
        Self {
            is_script: true,
            // The script's own calls count instead.
            touches_keys: false,
            ..self.named(name, -3, Keys::counted(2)).flags(Flags::NOSCRIPT).movable_keys().timed().slow()
        }
    }

    /// It writes only with a `STORE` option, and is equivalent to `variant` without one.
    pub(crate) const fn or_reads(self, variant: &'static Self) -> Self {
        Self { read_only_variant: Some(variant), ..self.deny_oom() }
    }

    /// Declares that the operation needs a timestamp.
    pub(crate) const fn timed(self) -> Self {
        self.timed_from(0)
    }

    pub(crate) const fn timed_from(self, operands: usize) -> Self {
        Self { timed_from: operands, ..self }
    }

    pub(crate) const fn access(self, all: KeyFlags) -> Self {
        Self { key_access: KeyAccess::Fixed(KeySpecs::all(all)), ..self }
    }

    pub(crate) const fn access_first_and_rest(self, first: KeyFlags, rest: KeyFlags) -> Self {
        Self { key_access: KeyAccess::Fixed(KeySpecs { first, others: Some(rest) }), ..self }
    }

    pub(crate) const fn access_by_subcommand(self, flags: fn(&[u8]) -> KeyFlags) -> Self {
        Self { key_access: KeyAccess::BySubcommand(flags), ..self }
    }

    pub(crate) const fn access_by_options(
        self,
        declared: KeyFlags,
        flags: fn(&mut dyn Iterator<Item = &[u8]>) -> KeyFlags,
    ) -> Self {
        Self { key_access: KeyAccess::ByOptions(declared, flags), ..self }
    }
}

/// Declares the operations of a file: a constant for each, and the list `OPERATIONS` for the registry. The
/// doc comment of an operation is also its summary in `COMMAND DOCS`.
macro_rules! operations {
    (group = $group:literal; $($(#[doc = $line:literal])+ $name:ident = $operation:expr;)*) => {
        $(
            $(#[doc = $line])+
            pub const $name: $crate::exec::Operation = $operation.documented($group, concat!($($line),+));
        )*

        pub(crate) const OPERATIONS: &[$crate::exec::Operation] = &[$($name),*];
    };
}

pub(crate) use operations;
