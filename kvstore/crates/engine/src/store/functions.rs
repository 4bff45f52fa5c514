//! The function libraries, from which `FCALL` runs functions.

use std::{collections::BTreeMap, sync::Arc};

use kvstore_lua::FunctionLibrary;

use super::digest::{key_hash, mix};
use crate::spec::{Behavior, ClusterVersion, CommandError, Outcome, invalid};

/// The maximum total size of the sources. They must fit in one command, for `FUNCTION RESTORE` and for
/// copying them between groups.
pub(crate) const MAX_LIBRARY_SOURCE_BYTES: usize = 15 << 20;

/// The maximum total memory use of the loaded libraries.
const MAX_LOADED_BYTES: u64 = 256 << 20;

/// The maximum total steps of the libraries' top-level code. A replica runs all of it whenever it loads a
/// snapshot, and `FUNCTION RESTORE` must be able to run it within the budget of one command.
const MAX_LOAD_STEPS: u64 = 5 * FunctionLibrary::LOAD_LIMITS.steps;

/// An immutable set of libraries. Clones are cheap.
///
/// Clients change the libraries of the first group. The other groups have copies, and accept a new copy only
/// if it has a higher revision, so all groups converge even if copies arrive out of order.
#[derive(Clone, Debug, Default)]
pub struct Functions(Arc<Contents>);

#[derive(Debug, Default)]
struct Contents {
    revision: u64,
    libraries: BTreeMap<String, Arc<FunctionLibrary>>,
    /// Maps each function's lowercase name to its library and its index in that library.
    by_name: BTreeMap<Vec<u8>, (Arc<FunctionLibrary>, usize)>,
    digest: u64,
    footprint: u64,
}

impl Functions {
    /// Collects `libraries`. Stops at the first error, name conflict or exceeded limit.
    pub(crate) fn new(
        revision: u64,
        libraries: impl IntoIterator<Item = Outcome<Arc<FunctionLibrary>>>,
    ) -> Outcome<Self> {
        let mut contents = Contents { revision, digest: mix(revision), ..Contents::default() };
        let mut source_bytes = 0;
        let mut loaded_bytes = 0;
        let mut load_steps = 0;
        for library in libraries {
            let library = library?;
            source_bytes += library.source().len();
            loaded_bytes += library.size();
            load_steps += library.load_steps();
            if source_bytes > MAX_LIBRARY_SOURCE_BYTES || loaded_bytes > MAX_LOADED_BYTES {
                return Err(invalid(format!(
                    "function libraries are limited to a total of {MAX_LIBRARY_SOURCE_BYTES} bytes of source \
                     and {MAX_LOADED_BYTES} bytes of memory; delete a library with FUNCTION DELETE"
                )));
            }
            if load_steps > MAX_LOAD_STEPS {
                return Err(invalid(format!(
                    "the top-level code of all function libraries is limited to a total of {MAX_LOAD_STEPS} \
                     steps; move work into the functions, or delete a library with FUNCTION DELETE"
                )));
            }
            contents.add(&library)?;
        }
        contents.footprint = source_bytes as u64 + loaded_bytes;
        Ok(Self(Arc::new(contents)))
    }

    /// Loads the libraries of a snapshot or a backup.
    pub fn from_sources<'a>(
        revision: u64,
        sources: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<Self, CommandError> {
        Self::default().reload(revision, sources)
    }

    /// Like [`from_sources`](Self::from_sources), but reuses the libraries of `self` that have not changed.
    pub(crate) fn reload<'a>(
        &self,
        revision: u64,
        sources: impl IntoIterator<Item = &'a [u8]>,
    ) -> Outcome<Self> {
        // The sources have been accepted before, and the newest dialect accepts whatever an older one does.
        let dialect = Behavior::at(ClusterVersion::NEWEST).script_dialect;
        let load = |source| match self.find_by_source(source) {
            Some(library) => Ok(Arc::clone(library)),
            None => FunctionLibrary::load_as(source, dialect, &mut |_, _| {})
                .map(Arc::new)
                .map_err(|error| CommandError::Verbatim(error.to_string())),
        };
        Self::new(revision, sources.into_iter().map(load))
    }

    /// Whether the sources still match the digest.
    pub(crate) fn is_intact(&self) -> bool {
        self.0.libraries.is_empty()
            || self.sources().map(key_hash).fold(mix(self.0.revision), u64::wrapping_add) == self.0.digest
    }

    /// The number of changes so far.
    pub fn revision(&self) -> u64 {
        self.0.revision
    }

    /// The source of each library, ordered by the library's name.
    pub fn sources(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        self.libraries().map(|library| library.source())
    }

    pub(crate) fn libraries(&self) -> impl ExactSizeIterator<Item = &Arc<FunctionLibrary>> + Clone {
        self.0.libraries.values()
    }

    pub(crate) fn has_library(&self, name: &str) -> bool {
        self.0.libraries.contains_key(name)
    }

    /// The library that has exactly this source.
    pub(crate) fn find_by_source(&self, source: &[u8]) -> Option<&Arc<FunctionLibrary>> {
        self.0
            .libraries
            .get(&FunctionLibrary::name_of(source).ok()?)
            .filter(|library| library.source() == source)
    }

    /// The number of functions in all libraries.
    pub fn function_count(&self) -> usize {
        self.0.by_name.len()
    }

    /// Looks up a function by name, ignoring case. Returns its library and its index in that library.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(Arc<FunctionLibrary>, usize)> {
        self.0.by_name.get(&name.to_ascii_lowercase()).cloned()
    }

    /// Whether a function with this name exists and lacks the `no-writes` flag.
    pub fn may_write(&self, name: &[u8]) -> bool {
        self.find(name).is_some_and(|(library, index)| !library.functions()[index].flags().no_writes)
    }

    /// The bytes that the libraries count for in `used_memory`.
    pub(crate) fn footprint(&self) -> u64 {
        self.0.footprint
    }

    /// A hash of the libraries, or 0 if they were never changed.
    pub(crate) fn digest(&self) -> u64 {
        self.0.digest
    }
}

impl Contents {
    fn add(&mut self, library: &Arc<FunctionLibrary>) -> Outcome {
        if self.libraries.insert(library.name().to_owned(), Arc::clone(library)).is_some() {
            return Err(invalid(format!("Library '{}' already exists", library.name())));
        }
        for (index, function) in library.functions().iter().enumerate() {
            let name = function.name().as_bytes().to_ascii_lowercase();
            let (owner, _) = self.by_name.entry(name).or_insert_with(|| (Arc::clone(library), index));
            // As in Redis, names within one library may differ only in case.
            if !Arc::ptr_eq(owner, library) {
                return Err(invalid(format!("Function {} already exists", function.name())));
            }
        }
        self.digest = self.digest.wrapping_add(key_hash(library.source()));
        Ok(())
    }
}
