//! Distinguishes the files of one backend from those of another.

use std::path::Path;

use paxos::StorageError;

/// Whether a file or directory with this name belongs to a backend of this crate.
#[cfg(any(test, feature = "leveldb", feature = "sqlite", feature = "wal"))]
pub(crate) fn is_data(name: &str) -> bool {
    ["memory", "wal", "leveldb", "sqlite"].iter().any(|backend| name.starts_with(backend))
}

pub(crate) fn wrong_backend(directory: &Path, found: &str, expected: &str) -> StorageError {
    StorageError::WrongFormat {
        directory: directory.display().to_string(),
        found: format!("'{found}'"),
        expected: format!(
            "'{expected}' here, because another backend is selected; to change the backend, see paxos/book/operations/backends.md#change-the-backend"
        ),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_files_of_every_backend_count_as_data() {
        assert!(crate::Backend::ALL.iter().all(|backend| super::is_data(backend.name())));
    }
}
