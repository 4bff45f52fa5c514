//! An output file that appears under its name only once it is complete and durable.

use std::{
    fs::{self, File},
    io::{self, BufWriter},
    os::{
        fd::AsFd as _,
        unix::fs::{FileTypeExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail};
use tempfile::NamedTempFile;

use super::scratch::Registration;
use crate::{failure::Result, net::is_url};

/// A file that only its owner can read, and that appears under its name on [`finish`](Self::finish). Dropping it
/// removes the file.
///
/// Only a regular file is ever replaced. A symbolic link is followed, and a pipe or a device is written into.
#[derive(Debug)]
pub struct NewFile(Target, PathBuf);

#[derive(Debug)]
enum Target {
    Temporary { file: NamedTempFile, _registration: Registration },
    Existing(File),
}

/// The directory that contains `file`.
fn parent(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn standard_output() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

/// Also under another name, such as `/dev/stdout`.
pub(crate) fn is_standard_output(file: &Path) -> bool {
    let identity = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|it| (it.dev(), it.ino()));
    let output = identity(standard_output().and_then(|it| it.metadata()));
    file == Path::new("-") || (output.is_some() && identity(file.metadata()) == output)
}

fn is_stream(file: &Path) -> bool {
    is_standard_output(file) || file.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir())
}

/// Where to keep temporary data while `file` is being written.
pub(crate) fn scratch_directory(file: &Path) -> PathBuf {
    if is_stream(file) || is_url(file) { std::env::temp_dir() } else { parent(file).to_owned() }
}

fn cannot_write(file: &Path) -> String {
    format!("cannot write {}", file.display())
}

impl NewFile {
    /// Starts the file `path`, or standard output for `-`. The writer, which another thread may own, must be flushed before `finish`.
    pub fn create(path: &Path) -> Result<(Self, BufWriter<File>)> {
        let create = || {
            let this = Self::open(path)?;
            let file = match &this.0 {
                Target::Temporary { file, .. } => file.as_file().try_clone()?,
                Target::Existing(file) => file.try_clone()?,
            };
            anyhow::Ok((this, BufWriter::with_capacity(256 << 10, file)))
        };
        Ok(create().context(cannot_write(path))?)
    }

    fn open(path: &Path) -> anyhow::Result<Self> {
        if is_stream(path) {
            let file = if is_standard_output(path) {
                standard_output()
            } else {
                File::options().write(true).open(path)
            };
            return Ok(Self(Target::Existing(file?), path.into()));
        }
        let path = if path.is_symlink() {
            path.canonicalize().context("it is a symbolic link without a target; name the file itself")?
        } else {
            path.into()
        };
        let Some(name) = path.file_name().filter(|_| !path.is_dir()) else {
            bail!("it is a directory; name a file")
        };
        let file = tempfile::Builder::new().prefix(name).suffix(".part").tempfile_in(parent(&path))?;
        Ok(Self(Target::Temporary { _registration: Registration::of(file.path()), file }, path))
    }

    /// Syncs the file and gives it its final name.
    pub fn finish(self) -> Result<()> {
        let Self(target, path) = self;
        let finish = || match target {
            Target::Temporary { file, .. } => {
                file.as_file().sync_all()?;
                file.persist(&path)?;
                paxos::internal::directory::sync(parent(&path))
            }
            Target::Existing(file) if file.metadata()?.file_type().is_block_device() => file.sync_all(),
            Target::Existing(_) => Ok(()),
        };
        Ok(finish().context(cannot_write(&path))?)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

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
