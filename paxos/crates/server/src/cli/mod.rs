//! The command line of a service.

mod archive;
mod backup;
mod credentials;
mod demo;
mod extensions;
mod program;
mod serve;

pub(crate) use self::{
    extensions::{Extensions, Flags, Subcommands},
    program::main,
};
