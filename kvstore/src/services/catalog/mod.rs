//! The metadata of all commands, without their implementations.

mod lookup;
mod since;
mod spec;
mod subcommand;
mod syntax;
mod tips;

pub(crate) use self::{
    lookup::Catalog,
    since::since,
    spec::{CommandSpec, Traits},
    subcommand::{HELP, Subcommand},
    syntax::{Argument, Form, arguments},
    tips::tips,
};
