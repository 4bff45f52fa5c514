//! All operations, by opcode and by name.

use std::sync::LazyLock;

use crate::exec::Operation;
use crate::spec::{Names, Opcode};

/// Registers the `operations!` tables of these modules, and re-exports their constants.
macro_rules! register {
    ($($($module:ident)::+),* $(,)?) => {
        pub(crate) mod constants {
            $(pub use crate::$($module)::+::*;)*
        }

        const FILES: &[&[Operation]] = &[$(crate::$($module)::+::OPERATIONS),*];
    };
}

register! {
    commands::bitmap::bitfield, commands::bitmap::bits, commands::clock, commands::eviction, commands::function,
    commands::generic::dump, commands::generic::expire, commands::generic::keys, commands::generic::object,
    commands::generic::scan, commands::generic::sort, commands::geo::basic, commands::geo::search,
    commands::hash::basic, commands::hash::expire, commands::hash::with_ttl, commands::hyperloglog,
    commands::internal, commands::list::index, commands::list::push_pop, commands::pubsub, commands::server,
    commands::set, commands::sorted_set::basic, commands::sorted_set::combine, commands::sorted_set::pop,
    commands::sorted_set::range, commands::stream::claim, commands::stream::delete, commands::stream::entries,
    commands::stream::groups, commands::stream::idempotence, commands::stream::info, commands::string::basic, commands::string::conditional,
    commands::string::increx, commands::string::lcs, dispatch::changes, dispatch::import, dispatch::memory, dispatch::probe,
    dispatch::script::eval, dispatch::script::fcall, dispatch::transaction,
}

/// All opcodes are below this.
const OPCODES: usize = 1024;

static BY_OPCODE: [Option<&Operation>; OPCODES] = {
    let mut table = [None; OPCODES];
    let mut file = 0;
    while file < FILES.len() {
        let mut operations = FILES[file];
        while let [operation, rest @ ..] = operations {
            if !operation.is_alias {
                assert!(table[operation.code as usize].is_none(), "two operations have the same opcode");
                table[operation.code as usize] = Some(operation);
            }
            operations = rest;
        }
        file += 1;
    }
    table
};

/// All operations, including aliases and those that clients cannot call.
pub fn all() -> impl Iterator<Item = &'static Operation> {
    FILES.iter().copied().flatten()
}

/// The operation with this opcode, if this release knows it.
#[inline]
pub fn by_opcode(code: Opcode) -> Option<&'static Operation> {
    *BY_OPCODE.get(code as usize)?
}

/// The operation for the command with this name, ignoring case.
pub fn named(name: &[u8]) -> Option<&'static Operation> {
    static INDEX: LazyLock<(Names, Vec<&Operation>)> =
        LazyLock::new(|| (Names::of(all().map(|operation| &operation.command)), all().collect()));
    let (names, operations) = &*INDEX;
    operations.get(names.find(name)?).copied()
}
