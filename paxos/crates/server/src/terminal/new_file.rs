//! An output file that appears under its name only once it is complete and durable.

use std::{
    fs::File,
    io::{self, BufWriter},
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use tempfile::NamedTempFile;

use crate::{failure::Result, net::is_url};

/// A file that only its owner can read, and that appears under its name on [`finish`](Self::finish). Dropping it
/// removes the file.
#[derive(Debug)]
pub struct NewFile(Option<(NamedTempFile, PathBuf)>);

/// The directory that contains `file`.
fn parent(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(crate) fn is_standard_output(file: &Path) -> bool {
    file == Path::new("-")
}

/// Where to keep temporary data while `file` is being written.
pub(crate) fn scratch_directory(file: &Path) -> PathBuf {
    if is_standard_output(file) || is_url(file) { std::env::temp_dir() } else { parent(file).to_owned() }
}

fn cannot_write(file: &Path) -> String {
    format!("cannot write {}", file.display())
}

impl NewFile {
    /// Starts the file `path`, or standard output for `-`. The writer, which another thread may own, must be flushed before `finish`.
    pub fn create(path: &Path) -> Result<(Self, BufWriter<File>)> {
        let (temporary, file) = if is_standard_output(path) {
            (None, io::stdout().as_fd().try_clone_to_owned().context("cannot use standard output")?.into())
        } else {
            let name = path.file_name().filter(|_| !path.is_dir()).context("it is a directory; name a file");
            let create =
                |name| Ok(tempfile::Builder::new().prefix(name).suffix(".part").tempfile_in(parent(path))?);
            let temporary = name.and_then(create).context(cannot_write(path))?;
            let file = temporary.as_file().try_clone().context(cannot_write(path))?;
            (Some((temporary, path.to_owned())), file)
        };
        Ok((Self(temporary), BufWriter::with_capacity(256 << 10, file)))
    }

    /// Syncs the file and gives it its final name.
    pub fn finish(self) -> Result<()> {
        let Some((temporary, path)) = self.0 else { return Ok(()) };
        let renamed = temporary.as_file().sync_all().and_then(|()| Ok(temporary.persist(&path)?));
        Ok(renamed.and_then(|_| paxos::directory::sync(parent(&path))).context(cannot_write(&path))?)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write as _};

    use super::*;

    #[test]
    fn a_file_is_replaced_completely_or_not_at_all() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "old").unwrap();
        let write = |bytes: &[u8]| {
            let (file, mut writer) = NewFile::create(&path).unwrap();
            writer.write_all(bytes).and_then(|()| writer.flush()).unwrap();
            file
        };
        drop(write(b"abandoned"));
        let new = write(b"new");
        assert_eq!(fs::read(&path).unwrap(), b"old");
        new.finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        assert!(NewFile::create(directory.path()).is_err());
    }
}
