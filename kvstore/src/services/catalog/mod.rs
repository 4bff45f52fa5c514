//! The metadata of all commands, without their implementations.

mod lookup;
mod since;
mod spec;
mod subcommand;

pub(crate) use self::{
    lookup::Catalog,
    since::since,
    spec::{CommandSpec, Traits},
    subcommand::{HELP, Subcommand},
};
