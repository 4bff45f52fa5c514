//! The table of all commands.

use std::sync::LazyLock;

use kvstore_engine::{Flags, op};

use super::{
    acl, admin, blocking, changes, client, cluster, command, config, connection, consistency, databases,
    diagnostics, functions, import, info, keyspace, pubsub, scripting, sentinel, server, slots, transaction,
};
use crate::{
    resp::Args,
    server::context::{Env, Row, Run, Table},
    services::catalog::{Subcommand, Traits},
};

/// The server's own commands, followed by those of the engine that it does not override.
pub(crate) static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let mut rows = [
        acl::ROWS,
        admin::ROWS,
        changes::ROWS,
        client::ROWS,
        cluster::ROWS,
        command::ROWS,
        config::ROWS,
        connection::ROWS,
        consistency::ROWS,
        databases::ROWS,
        diagnostics::ROWS,
        functions::ROWS,
        import::ROWS,
        info::ROWS,
        keyspace::ROWS,
        slots::ROWS,
        pubsub::ROWS,
        scripting::ROWS,
        sentinel::ROWS,
        server::ROWS,
        transaction::ROWS,
    ]
    .concat();
    for operation in op::all() {
        let command = operation.command;
        if !command.name.is_empty() && rows.iter().all(|row| row.spec.name != command.name) {
            let run = if command.flags.has(Flags::BLOCKING) {
                Run::Select(blocking::select)
            } else if command.name == op::TOUCH.command.name {
                Run::Select(touch)
            } else if command.name == op::XGROUP.command.name {
                Run::Select(changes::xgroup)
            } else if command.name == op::XADD.command.name {
                Run::Select(changes::xadd)
            } else {
                Run::Group(operation)
            };
            let traits = if operation.is_script() { Traits::SCRIPT } else { Traits::NONE };
            rows.push(Row::of(command, run).traits(traits).subcommands(engine_subcommands(command.name)));
        }
    }
    Table::new(&rows)
});

fn touch(env: Env<'_>, _: Args<'_>) -> Run {
    Run::Group(if env.cluster.version.active() >= op::TOUCH_V4.since { &op::TOUCH_V4 } else { &op::TOUCH })
}

const READ: Flags = Flags::READONLY;
const WRITE: Flags = Flags::WRITE;
const STORE: Flags = WRITE.and(Flags::DENYOOM);

const OBJECT: &[Subcommand] = &[
    Subcommand::new("encoding", 3, "<key>", "Return how Redis would store the value").of_key(READ),
    Subcommand::new("freq", 3, "<key>", "Return the access counter, under an LFU policy").of_key(READ),
    Subcommand::new("idletime", 3, "<key>", "Return the seconds since the last access").of_key(READ),
    Subcommand::new("refcount", 3, "<key>", "Return 1").of_key(READ),
];

const XGROUP: &[Subcommand] = &[
    Subcommand::new(
        "create",
        -5,
        "<key> <group> (<id>|$) [MKSTREAM] [ENTRIESREAD <count>]",
        "Create a group",
    )
    .of_key(STORE),
    Subcommand::new("createconsumer", 5, "<key> <group> <consumer>", "Create a consumer").of_key(STORE),
    Subcommand::new("delconsumer", 5, "<key> <group> <consumer>", "Remove a consumer").of_key(WRITE),
    Subcommand::new("destroy", 4, "<key> <group>", "Remove a group").of_key(WRITE),
    Subcommand::new(
        "setid",
        -5,
        "<key> <group> (<id>|$) [ENTRIESREAD <count>]",
        "Set a group's last delivered ID",
    )
    .of_key(WRITE),
];

const XINFO: &[Subcommand] = &[
    Subcommand::new("consumers", 4, "<key> <group>", "Return the consumers of a group").of_key(READ),
    Subcommand::new("groups", 3, "<key>", "Return the groups of a stream").of_key(READ),
    Subcommand::new("stream", -3, "<key> [FULL [COUNT <count>]]", "Return information about a stream")
        .of_key(READ),
];

/// The engine parses these itself. They are declared here for `COMMAND` and for ACL rules.
fn engine_subcommands(name: &str) -> &'static [Subcommand] {
    match name {
        "object" => OBJECT,
        "xgroup" => XGROUP,
        "xinfo" => XINFO,
        _ => &[],
    }
}

#[cfg(test)]
pub(crate) fn catalog() -> &'static crate::services::catalog::Catalog {
    &TABLE.catalog
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_its_name_in_any_case() {
        let find = |name: &str| catalog().find(name.as_bytes()).map(|spec| spec.index);
        for spec in catalog().iter() {
            assert_eq!(
                [find(spec.name), find(&spec.name.to_uppercase())],
                [Some(spec.index); 2],
                "{}",
                spec.name
            );
            assert!(!spec.summary.trim().is_empty() && spec.arity != 0, "{}", spec.name);
        }
        for name in ["", "ge", "gett", "a name that is much too long"] {
            assert_eq!(find(name), None);
        }
        assert!(
            op::all()
                .map(|operation| operation.command.name)
                .all(|name| name.is_empty() || find(name).is_some())
        );
    }
}
