//! All operations, by opcode and by name.

use std::sync::LazyLock;

use super::{probe, script, transaction};
use crate::{
    commands,
    exec::Operation,
    spec::{Names, Opcode},
};

/// The operations of each file. Two operations with the same opcode do not compile.
const FILES: &[&[Operation]] = &[
    commands::bitmap::bitfield::OPERATIONS,
    commands::bitmap::bits::OPERATIONS,
    commands::generic::dump::OPERATIONS,
    commands::generic::expire::OPERATIONS,
    commands::generic::keys::OPERATIONS,
    commands::generic::object::OPERATIONS,
    commands::generic::scan::OPERATIONS,
    commands::generic::sort::OPERATIONS,
    commands::geo::basic::OPERATIONS,
    commands::geo::search::OPERATIONS,
    commands::hash::basic::OPERATIONS,
    commands::hash::expire::OPERATIONS,
    commands::hyperloglog::OPERATIONS,
    commands::internal::OPERATIONS,
    commands::list::index::OPERATIONS,
    commands::list::push_pop::OPERATIONS,
    commands::pubsub::OPERATIONS,
    commands::server::OPERATIONS,
    commands::set::OPERATIONS,
    commands::sorted_set::basic::OPERATIONS,
    commands::sorted_set::combine::OPERATIONS,
    commands::sorted_set::pop::OPERATIONS,
    commands::sorted_set::range::OPERATIONS,
    commands::stream::claim::OPERATIONS,
    commands::stream::entries::OPERATIONS,
    commands::stream::groups::OPERATIONS,
    commands::stream::info::OPERATIONS,
    commands::string::basic::OPERATIONS,
    commands::string::lcs::OPERATIONS,
    probe::OPERATIONS,
    script::eval::OPERATIONS,
    transaction::OPERATIONS,
];

/// All opcodes are below this.
const OPCODES: usize = 1024;

static BY_OPCODE: [Option<&Operation>; OPCODES] = {
    let (mut table, mut file) = ([None; OPCODES], 0);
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

/// The operation of the command with this name, in any case.
pub fn named(name: &[u8]) -> Option<&'static Operation> {
    static INDEX: LazyLock<(Names, Vec<&Operation>)> =
        LazyLock::new(|| (Names::of(all().map(|operation| &operation.command)), all().collect()));
    let (names, operations) = &*INDEX;
    operations.get(names.find(name)?).copied()
}
