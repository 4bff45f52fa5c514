//! Which commands need the [lease](super::lease).
//!
//! A node needs it when it starts a command that changes something, and when it sends data: a reply, or a push message.
//! The other commands concern the connection or the node, and an operator needs them on a node without a majority.

use kvstore_engine::Flags;

use crate::{
    resp::{Args, is},
    services::catalog::{CommandSpec, Traits},
};

/// Whether the node needs the lease to start this command. That includes the administrative commands that show keys.
#[inline]
pub(crate) fn guards_start(spec: &CommandSpec, args: Args<'_>) -> bool {
    !spec.flags.has(Flags::READONLY) && (spec.flags.has(Flags::WRITE) || guards_other(spec, args))
}

fn guards_other(spec: &CommandSpec, args: Args<'_>) -> bool {
    let calls = |names: &[&str]| names.iter().any(|name| is(args.get(1), name));
    match spec.name {
        "acl" => calls(&["deluser", "setuser"]),
        "cluster" => calls(&["getkeysinslot"]),
        "config" => calls(&["reset", "set"]),
        "kv.leader" => calls(&["transfer"]),
        "kv.member" => !calls(&["adopt", "dismiss", "list", "maintenance"]),
        "kv.placement" => calls(&["set"]),
        "sentinel" => calls(&["failover"]),
        // The handler of `KV.BACKUP` takes the lease itself, unless it rescues a replica.
        "kv.backup" | "kv.skip" | "kv.snapshot" | "memory" | "wait" | "waitaof" => false,
        _ if spec.traits.has(Traits::PUBLISHES.and(Traits::EXECUTES_QUEUE)) => true,
        _ => !spec.resolved(args).flags.has(Flags::STALE | Flags::READONLY),
    }
}

/// Whether the node needs the lease to send the reply to this command.
pub(crate) fn guards_reply(spec: &CommandSpec, args: Args<'_>) -> bool {
    spec.traits.has(Traits::SCRIPT.and(Traits::EXECUTES_QUEUE))
        || spec.resolved(args).flags.has(Flags::READONLY | Flags::WRITE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{resp::Parser, server::catalog};

    fn guards(line: &str) -> (bool, bool) {
        let mut buffer = format!("{line}\r\n").into_bytes();
        let mut parser = Parser::default();
        parser.parse(&mut buffer).unwrap();
        let args = parser.command(0, &buffer);
        let spec = catalog().find(args.get(0)).unwrap();
        (guards_start(spec, args), guards_reply(spec, args))
    }

    #[test]
    fn changes_are_guarded_at_their_start_and_data_at_its_reply() {
        for (lines, expected) in [
            ("get k,keys *,eval_ro,xread,memory usage k,object freq k,kv.changes", (false, true)),
            ("set k v,blpop,flushall,eval,fcall,exec,function load,xgroup create", (true, true)),
            (
                "publish,acl setuser,config set,script flush,kv.member remove,kv.member diff,kv.slots",
                (true, false),
            ),
            ("ping,info,auth,multi,acl list,config get,kv.status,kv.member list,shutdown", (false, false)),
        ] {
            lines.split(',').for_each(|line| assert_eq!(guards(line), expected, "{line}"));
        }
    }
}
