//! What an import stored, and what it did not.

use paxos::internal::SmallMap;

use crate::{
    admin::backup::keys,
    cli::lines::{eprint_line, print_line},
};

/// How many example keys are listed for each description.
const MAX_EXAMPLES: usize = 3;

/// The outcome of an import.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) imported: u64,
    pub(super) expired: u64,
    /// Not imported, because the cluster has them.
    pub(super) kept: u64,
    pub(super) libraries: u64,
    /// The source was an append-only file.
    pub(super) is_replayed: bool,
    /// Items that were read but cannot be stored, by description.
    skipped: Tally,
    /// Parts of the source that could not be read.
    missing: Vec<String>,
    warnings: Vec<String>,
}

/// Counts items by description, with a few of their keys as examples.
#[derive(Debug, Default)]
pub(super) struct Tally(SmallMap<String, (u64, Vec<String>)>);

impl Tally {
    /// `key` is empty if the item has none.
    pub(super) fn add(&mut self, what: impl Into<String>, key: &[u8]) {
        let (count, examples) = self.0.entry(what.into()).or_default();
        *count += 1;
        if !key.is_empty() && examples.len() < MAX_EXAMPLES {
            examples.push(printable(key));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn print(&self, label: &str) {
        for (what, (count, examples)) in &self.0 {
            let more = if *count > examples.len() as u64 { ", ..." } else { "" };
            let examples =
                if examples.is_empty() { String::new() } else { format!(" ({}{more})", examples.join(", ")) };
            eprint_line!("{label}: {count} x {what}{examples}");
        }
    }
}

impl Report {
    /// Records an item that cannot be stored. `key` is empty if the item has none.
    pub(super) fn skip(&mut self, what: impl Into<String>, key: &[u8]) {
        self.skipped.add(what, key);
    }

    /// Records a part of the source that could not be read.
    pub(super) fn missing(&mut self, what: impl Into<String>) {
        self.missing.push(what.into());
    }

    /// Records something that the operator should know, but that does not make the import incomplete.
    pub(super) fn warn(&mut self, warning: impl Into<String>) {
        self.warnings.push(warning.into());
    }

    pub(super) fn is_complete(&self) -> bool {
        self.skipped.is_empty() && self.missing.is_empty()
    }

    pub(super) fn print(&self, action: &str) {
        print_line!("{action} {}; {} had expired", keys(self.imported), self.expired);
        if self.kept > 0 {
            print_line!("kept {} that the cluster already had", keys(self.kept));
        }
        if self.libraries > 0 {
            print_line!(
                "{action} {} function {}",
                self.libraries,
                if self.libraries == 1 { "library" } else { "libraries" }
            );
        }
        self.print_problems();
    }

    pub(super) fn print_problems(&self) {
        for warning in &self.warnings {
            eprint_line!("warning: {warning}");
        }
        self.skipped.print("not imported");
        for what in &self.missing {
            eprint_line!("missing: {what}");
        }
    }
}

/// The start of a key or command name, escaped for a terminal.
pub(super) fn printable(bytes: &[u8]) -> String {
    bytes.escape_ascii().take(80).map(char::from).collect()
}
