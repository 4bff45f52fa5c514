//! Finds commands by name.

use std::ops::Deref;

use kvstore_engine::{Command, Names};

use super::spec::CommandSpec;

/// All commands. It dereferences to a slice in which each one is at its `index`.
#[derive(Debug)]
pub(crate) struct Catalog {
    specs: Vec<CommandSpec>,
    names: Names,
}

impl Catalog {
    pub(crate) fn new(specs: impl IntoIterator<Item = CommandSpec>) -> Self {
        let specs: Vec<_> =
            specs.into_iter().enumerate().map(|(index, spec)| CommandSpec { index, ..spec }).collect();
        Self { names: Names::of(specs.iter().map(|spec| &spec.command)), specs }
    }

    /// Names are case-insensitive.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&CommandSpec> {
        self.specs.get(self.names.find(name)?)
    }

    /// All commands and subcommands with their full names, as Redis lists them.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (String, Command)> {
        self.specs.iter().flat_map(|spec| [spec.listed()].into_iter().chain(spec.parts()))
    }
}

impl Deref for Catalog {
    type Target = [CommandSpec];

    fn deref(&self) -> &[CommandSpec] {
        &self.specs
    }
}

/// Compares by identity, so that ACL rules, which refer to a catalog, can be compared.
impl PartialEq for Catalog {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Catalog {}
