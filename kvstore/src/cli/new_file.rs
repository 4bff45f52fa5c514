//! An output file that appears under its name only once it is complete and durable.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use tempfile::TempPath;

/// A temporary file that only its owner can read, or standard output. Dropping it removes the file.
pub(super) struct NewFile {
    file: File,
    /// The temporary and the final path; `None` for standard output.
    paths: Option<(TempPath, PathBuf)>,
}

/// The directory that contains `file`.
pub(super) fn parent(file: &Path) -> &Path {
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

impl NewFile {
    /// Starts the file `path`; `-` means standard output.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        if path == Path::new("-") {
            return Ok(Self { file: io::stdout().as_fd().try_clone_to_owned()?.into(), paths: None });
        }
        let name = path.file_name().filter(|_| !path.is_dir());
        let name = name.ok_or_else(|| io::Error::other("it is a directory; name a file"))?;
        let temporary = tempfile::Builder::new().prefix(name).suffix(".part").tempfile_in(parent(path))?;
        let (file, temporary) = temporary.into_parts();
        Ok(Self { file, paths: Some((temporary, path.to_owned())) })
    }

    /// A buffered handle, which another thread may own. It must be flushed before [`finish`](Self::finish).
    pub(super) fn writer(&self) -> io::Result<impl Write + Send + use<>> {
        Ok(BufWriter::with_capacity(256 << 10, self.file.try_clone()?))
    }

    pub(super) const fn is_standard_output(&self) -> bool {
        self.paths.is_none()
    }

    /// Syncs the file and gives it its final name.
    pub(super) fn finish(self) -> io::Result<()> {
        let Some((temporary, path)) = self.paths else { return Ok(()) };
        self.file.sync_all()?;
        temporary.persist(&path)?;
        paxos::directory::sync(parent(&path))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_replaced_completely_or_not_at_all() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "old").unwrap();
        let abandoned = NewFile::create(&path).unwrap();
        abandoned.writer().unwrap().write_all(b"half").unwrap();
        drop(abandoned);
        let new = NewFile::create(&path).unwrap();
        new.writer().unwrap().write_all(b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        new.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        assert!(NewFile::create(directory.path()).is_err());
    }
}
