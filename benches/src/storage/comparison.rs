//! The backends and the workloads of the storage comparison.

use std::path::Path;

use paxos::{Storage, StorageError, plugins::Plugins, storage::Owner};
use paxos_backends::Backend;

use super::log::Log;
use crate::{
    harness::{self, Candidate, Workload},
    opener::Opener,
};

const WORKLOADS: [Workload; 6] = [
    workload("256 B, 1 group", 256, 1),
    workload("3.3 KB, 1 group", 3_300, 1),
    workload("256 KiB, 1 group", 256 << 10, 1),
    workload("256 B, 16 groups", 256, 16),
    workload("3.3 KB, 16 groups", 3_300, 16),
    workload("256 KiB, 16 groups", 256 << 10, 16),
];

const fn workload(name: &'static str, entry_bytes: u64, groups: u64) -> Workload {
    Workload { name, commit_bytes: entry_bytes * groups, groups, clients: 1 }
}

/// A set of storage backends to compare. The [module](super) describes the workloads.
#[derive(Debug, Default)]
pub struct Comparison {
    backends: Vec<Opener>,
}

impl Comparison {
    /// A comparison of all compiled-in backends.
    pub fn of_built_in() -> Self {
        Self { backends: Backend::built_in().map(Opener::from).collect() }
    }

    /// Adds the storage backends among `plugins`.
    #[must_use]
    pub fn with_plugins(mut self, plugins: Plugins) -> Self {
        self.backends.extend(plugins.of().map(Backend::Plugin).map(Opener::from));
        self
    }

    /// Adds a backend that is not registered as a plug-in. `open` opens its store in a directory, which is
    /// empty the first time.
    #[must_use]
    pub fn with<S: Storage>(
        mut self,
        name: impl Into<String>,
        mut open: impl FnMut(&Path, Owner) -> Result<S, StorageError> + 'static,
    ) -> Self {
        self.backends
            .push(Opener::new(name.into(), move |directory, owner| Ok(Box::new(open(directory, owner)?))));
        self
    }

    /// Runs the measurements selected on the [command line](crate#arguments), prints the table and writes the
    /// chart.
    ///
    /// # Panics
    ///
    /// If a store fails, or two backends have the same name.
    pub fn run(self) {
        harness::run("storage", &WORKLOADS, &self.candidates());
    }

    fn candidates(self) -> Vec<Candidate> {
        let candidate = |opener: Opener| Candidate {
            name: opener.name.clone(),
            start: Box::new(move |workload, plan| Box::new(Log::new(opener.clone(), workload, plan))),
        };
        self.backends.into_iter().map(candidate).collect()
    }
}

#[cfg(test)]
mod tests {
    use paxos::plugins::StoragePlugin;
    use paxos_backends::{Memory, Wal};

    use super::*;

    #[test]
    fn plugins_and_other_backends_get_a_row_with_the_figures_that_apply() {
        static MINE: StoragePlugin =
            StoragePlugin::new("mine", |path, owner| Ok(Box::new(Wal::open(path, owner)?)));
        static PLUGINS: Plugins = Plugins::new(&[&MINE]);
        let comparison = Comparison::default()
            .with_plugins(PLUGINS)
            .with("volatile", |_, owner| Ok(Memory::volatile(owner)));
        let expected = [
            "mine: commits/s spread p99 longest catch-up recovery space",
            "volatile: commits/s spread p99 longest",
            "disk (reference): commits/s spread p99 longest",
        ];
        assert_eq!(harness::measured_columns(WORKLOADS[3], &comparison.candidates()), expected);
    }
}
