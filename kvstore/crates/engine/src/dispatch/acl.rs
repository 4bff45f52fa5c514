//! Registry lookups that a server needs to check a client's permissions.

use kvstore_resp::Args;

use super::{registry, script};
use crate::exec::KeyAccess;
use crate::spec::{Call, Command, Flags, KeySpecs, key_specs as key};

fn key_access(name: &str) -> KeyAccess {
    match name {
        // The server handles these commands itself, so there is no operation to declare their key access.
        "memory" | "watch" => KeyAccess::Fixed(KeySpecs::all(key::METADATA)),
        _ => registry::named(name.as_bytes()).map_or(KeyAccess::Implied, |operation| operation.key_access),
    }
}

/// The key specifications of the command `name`. `subcommand` is ignored for a command without subcommands.
pub fn key_specs(name: &str, subcommand: &[u8], flags: Flags) -> KeySpecs {
    key_access(name).specs(subcommand, flags)
}

/// Describes a client's call of `command`. For a subcommand, `command.name` is the parent command's name.
pub fn call<'c, 'a>(command: &'c Command, args: Args<'a>) -> Call<'c, impl Fn(usize) -> &'a [u8]> {
    key_access(command.name).call(command, args.len(), move |position| args.get(position))
}

/// Whether a script may call the command `name`, permissions aside.
pub fn is_callable_from_scripts(name: &str) -> bool {
    registry::named(name.as_bytes()).is_some_and(|operation| !operation.command.flags.has(Flags::NOSCRIPT))
        || script::local::find(name.as_bytes()).is_some()
}
