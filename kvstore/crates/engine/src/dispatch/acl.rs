//! What a server needs from the registry to check a client's permissions.

use kvstore_resp::Args;

use super::{registry, script};
use crate::exec::KeyAccess;
use crate::spec::{Call, Command, Flags, KeySpecs, key_specs as key};

fn key_access(name: &str) -> KeyAccess {
    match name {
        // The server answers these itself, so they have no operation that could declare it.
        "memory" | "watch" => KeyAccess::Fixed(KeySpecs::all(key::METADATA)),
        _ => registry::named(name.as_bytes()).map_or(KeyAccess::Implied, |operation| operation.key_access),
    }
}

/// The key specifications of the command `name`. `subcommand` is ignored if it has no subcommands.
pub fn key_specs(name: &str, subcommand: &[u8], flags: Flags) -> KeySpecs {
    key_access(name).specs(subcommand, flags)
}

/// A call of `command` by a client. For a subcommand, `command` has the name of its container.
pub fn call<'c, 'a>(command: &'c Command, args: Args<'a>) -> Call<'c, impl Fn(usize) -> &'a [u8]> {
    key_access(command.name).call(command, args.len(), move |position| args.get(position))
}

/// Whether a script may call the command `name`, permissions aside.
pub fn is_callable_from_scripts(name: &str) -> bool {
    registry::named(name.as_bytes()).is_some_and(|operation| !operation.command.flags.has(Flags::NOSCRIPT))
        || script::local::find(name.as_bytes()).is_some()
}
