//! A model of a filesystem under power failure: synced data survives, and unsynced data may or may not.

use std::{
    boxed::Box,
    collections::BTreeMap,
    fmt, format, fs, io,
    path::{Path, PathBuf},
    string::{String, ToString},
    vec::Vec,
};

use super::trace::{Event, Handle};
use crate::{
    support::{SmallMap, SmallSet},
    testing::random::Random,
};

/// Which data survives a power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kept {
    /// Only synced data.
    Synced,
    /// Also a random subset of the unsynced changes, of which the last may be torn.
    Some,
    /// Everything, as when only the process is killed.
    All,
}

impl fmt::Display for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Synced => "losing all unsynced data",
            Self::Some => "losing some unsynced data",
            Self::All => "losing nothing that was written",
        })
    }
}

#[derive(Clone, Debug)]
enum Change {
    Write { at: u64, data: Box<[u8]> },
    Truncate(u64),
    Extend(u64),
}

/// Appends zeros up to `length`. Unoptimized, `Vec::resize` would take most of a check's time.
fn extend(contents: &mut Vec<u8>, length: usize) {
    contents.extend_from_slice(&std::vec![0; length.saturating_sub(contents.len())]);
}

impl Change {
    fn apply(&self, contents: &mut Vec<u8>) {
        match self {
            Self::Write { at, data } => {
                let start = *at as usize;
                let end = start + data.len();
                extend(contents, end);
                contents[start..end].copy_from_slice(data);
            }
            Self::Truncate(length) => {
                extend(contents, *length as usize);
                contents.truncate(*length as usize);
            }
            Self::Extend(length) => extend(contents, *length as usize),
        }
    }

    /// A partial write. A disk writes each sector atomically.
    fn torn(&self, random: &mut Random) -> Self {
        const SECTOR: usize = 512;
        match self {
            Self::Write { at, data } => {
                let sectors = random.index(data.len().div_ceil(SECTOR).max(1));
                Self::Write { at: *at, data: data.iter().take(sectors * SECTOR).copied().collect() }
            }
            other => other.clone(),
        }
    }
}

#[derive(Debug, Default)]
struct File {
    synced: Vec<u8>,
    /// The changes since the last sync.
    since: Vec<Change>,
    length: u64,
}

impl File {
    fn change(&mut self, change: Change) {
        self.length = match &change {
            Change::Write { at, data } => self.length.max(at + data.len() as u64),
            Change::Truncate(length) => *length,
            Change::Extend(length) => self.length.max(*length),
        };
        self.since.push(change);
    }

    fn sync(&mut self) {
        for change in self.since.drain(..) {
            change.apply(&mut self.synced);
        }
    }

    fn contents(&self) -> Vec<u8> {
        let mut contents = self.synced.clone();
        self.since.iter().for_each(|change| change.apply(&mut contents));
        contents
    }

    fn left(&self, kept: Kept, random: &mut Random) -> Vec<u8> {
        if kept == Kept::All {
            return self.contents();
        }
        let mut contents = self.synced.clone();
        if kept == Kept::Some {
            let survives = self.since.iter().filter(|_| random.chance(500));
            let mut survives: Vec<Change> = survives.cloned().collect();
            if let Some(last) = survives.last_mut() {
                *last = last.torn(random);
            }
            for change in &survives {
                change.apply(&mut contents);
            }
        }
        contents
    }
}

/// What a path refers to. `File` holds an index into `Disk::files`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    Directory,
    File(usize),
}

type Names = BTreeMap<PathBuf, Entry>;

/// An open file description, shared by duplicated file descriptors.
#[derive(Clone, Debug)]
struct Opened {
    path: PathBuf,
    file: Option<usize>,
    position: u64,
    append: bool,
    sync: bool,
}

/// A store's directory, both as the process sees it and as it is on disk.
#[derive(Debug)]
pub(super) struct Disk {
    root: PathBuf,
    files: Vec<File>,
    names: Names,
    /// The directory entries as of the last sync of each directory.
    synced_names: Names,
    opened: Vec<Opened>,
    handles: SmallMap<Handle, usize>,
}

impl Disk {
    /// Starts with an empty directory.
    pub(super) fn new(root: &Path) -> Self {
        let names = Names::from([(root.to_path_buf(), Entry::Directory)]);
        Self {
            root: root.to_path_buf(),
            files: Vec::new(),
            synced_names: names.clone(),
            names,
            opened: Vec::new(),
            handles: SmallMap::new(),
        }
    }

    pub(super) fn apply(&mut self, event: &Event) {
        match event {
            Event::Open { handle, path, truncate, append, sync } => {
                self.open(*handle, path, *truncate, *append, *sync);
            }
            Event::Duplicate { handle, copy } => {
                if let Some(opened) = self.handles.get(handle).copied() {
                    self.handles.insert(*copy, opened);
                }
            }
            Event::Close(handle) => {
                self.handles.remove(handle);
            }
            Event::Seek { handle, to } => {
                if let Some(opened) = self.opened(*handle) {
                    opened.position = *to;
                }
            }
            Event::Write { handle, at, data } => self.write(*handle, *at, data),
            Event::Copy { from, to, bytes } => self.copy(*from, *to, *bytes),
            Event::Truncate { handle, length } => self.change(*handle, Change::Truncate(*length)),
            Event::Extend { handle, length } => self.change(*handle, Change::Extend(*length)),
            Event::Sync(handle) => {
                if let Some(Opened { path, file, .. }) = self.opened(*handle).cloned() {
                    match file.and_then(|file| self.files.get_mut(file)) {
                        Some(file) => file.sync(),
                        None => self.sync_directory(&path),
                    }
                }
            }
            Event::SyncAll => {
                self.files.iter_mut().for_each(File::sync);
                self.synced_names = self.names.clone();
            }
            Event::Rename { from, to } => self.rename(from, to),
            Event::Link { from, to } => {
                if let Some(entry) = self.names.get(from).copied() {
                    self.names.insert(to.clone(), entry);
                }
            }
            Event::Remove(path) => {
                self.names.remove(path);
            }
            Event::MakeDirectory(path) => {
                if !self.synced_names.contains_key(path) {
                    self.synced_names.retain(|earlier, _| !earlier.starts_with(path));
                }
                self.names.insert(path.clone(), Entry::Directory);
            }
            Event::Acknowledged(_) => {}
        }
    }

    fn opened(&mut self, handle: Handle) -> Option<&mut Opened> {
        self.handles.get(&handle).and_then(|opened| self.opened.get_mut(*opened))
    }

    fn open(&mut self, handle: Handle, path: &Path, truncate: bool, append: bool, sync: bool) {
        let entry = *self.names.entry(path.to_path_buf()).or_insert_with(|| {
            self.files.push(File::default());
            Entry::File(self.files.len() - 1)
        });
        let file = match entry {
            Entry::File(file) => Some(file),
            Entry::Directory => None,
        };
        self.handles.insert(handle, self.opened.len());
        self.opened.push(Opened { path: path.to_path_buf(), file, position: 0, append, sync });
        if truncate {
            self.change(handle, Change::Truncate(0));
        }
    }

    fn change(&mut self, handle: Handle, change: Change) {
        let Some(Opened { file: Some(file), sync, .. }) = self.opened(handle).cloned() else {
            return;
        };
        if let Some(file) = self.files.get_mut(file) {
            file.change(change);
            if sync {
                file.sync();
            }
        }
    }

    fn write(&mut self, handle: Handle, at: Option<u64>, data: &[u8]) {
        let Some(opened) = self.opened(handle).cloned() else {
            return;
        };
        let length = opened.file.and_then(|file| self.files.get(file)).map_or(0, |file| file.length);
        let start = at.unwrap_or(if opened.append { length } else { opened.position });
        if let (None, Some(opened)) = (at, self.opened(handle)) {
            opened.position = start + data.len() as u64;
        }
        self.change(handle, Change::Write { at: start, data: data.into() });
    }

    fn copy(&mut self, from: Handle, to: Handle, bytes: u64) {
        let Some(Opened { file: Some(file), position, .. }) = self.opened(from).cloned() else {
            return;
        };
        let contents = self.files.get(file).map_or_default(File::contents);
        let data: Vec<u8> = contents.into_iter().skip(position as usize).take(bytes as usize).collect();
        if let Some(opened) = self.opened(from) {
            opened.position += bytes;
        }
        self.write(to, None, &data);
    }

    fn rename(&mut self, from: &Path, to: &Path) {
        let moved = self.names.iter().filter(|(path, _)| path.starts_with(from));
        let moved: Vec<(PathBuf, Entry)> = moved.map(|(path, entry)| (path.clone(), *entry)).collect();
        for (path, entry) in moved {
            self.names.remove(&path);
            let below = path.strip_prefix(from).unwrap_or(Path::new(""));
            let path = if below.as_os_str().is_empty() { to.to_path_buf() } else { to.join(below) };
            self.names.insert(path, entry);
        }
        // A directory keeps its synced entries under either name.
        let within = self.synced_names.iter().filter(|(path, _)| *path != from);
        let within: Names = within
            .filter_map(|(path, entry)| Some((to.join(path.strip_prefix(from).ok()?), *entry)))
            .collect();
        self.synced_names.extend(within);
    }

    /// Makes a directory's entries durable, but not the contents of its files.
    fn sync_directory(&mut self, directory: &Path) {
        let is_here = |path: &Path| path.parent() == Some(directory) && path != self.root;
        self.synced_names.retain(|path, _| !is_here(path));
        let here = self.names.iter().filter(|(path, _)| is_here(path));
        self.synced_names.extend(here.map(|(path, entry)| (path.clone(), *entry)));
    }

    /// Writes the directory to `at`, as a power failure at this moment would leave it.
    pub(super) fn leave(&self, kept: Kept, random: &mut Random, at: &Path) -> io::Result<()> {
        let all_names = kept == Kept::All || (kept == Kept::Some && random.chance(500));
        let names = if all_names { &self.names } else { &self.synced_names };
        for (path, entry) in names {
            let below = path.strip_prefix(&self.root).map_err(io::Error::other)?;
            let path = at.join(below);
            match entry {
                // An entry is lost if its directory is.
                _ if path != at && path.parent().is_none_or(|parent| !parent.is_dir()) => {}
                Entry::Directory => fs::create_dir_all(&path)?,
                Entry::File(file) => {
                    let file = self.files.get(*file);
                    fs::write(&path, file.map_or_default(|file| file.left(kept, random)))?;
                }
            }
        }
        Ok(())
    }

    /// Lists the unsynced data, for an error message. Empty if there is none.
    pub(super) fn at_risk(&self) -> String {
        let name = |path: &Path| {
            let below = path.strip_prefix(&self.root).unwrap_or(path);
            if below.as_os_str().is_empty() {
                "the store's directory".into()
            } else {
                below.display().to_string()
            }
        };
        let unsynced = self.names.iter().filter(|(_, entry)| match entry {
            Entry::File(file) => self.files.get(*file).is_some_and(|file| !file.since.is_empty()),
            Entry::Directory => false,
        });
        let mut risks: Vec<String> =
            unsynced.map(|(path, _)| format!("the contents of {}", name(path))).collect();
        let changed = self.names.iter().filter(|(path, entry)| self.synced_names.get(*path) != Some(entry));
        let gone = self.synced_names.keys().filter(|path| !self.names.contains_key(*path));
        let changed = changed.map(|(path, _)| path).chain(gone);
        let directories: SmallSet<&Path> = changed.filter_map(|path| path.parent()).collect();
        risks.extend(directories.into_iter().map(|path| format!("the names in {}", name(path))));
        if risks.is_empty() { String::new() } else { format!("; not synced then: {}", risks.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "/store";

    fn open(handle: Handle, name: &str) -> Event {
        let path = Path::new(ROOT).join(name);
        Event::Open { handle, path, truncate: false, append: false, sync: false }
    }

    fn write(handle: Handle, data: &[u8]) -> Event {
        Event::Write { handle, at: None, data: data.to_vec() }
    }

    /// The contents of `name` after these events and a power failure.
    fn left(events: &[Event], name: &str) -> Option<Vec<u8>> {
        let mut disk = Disk::new(Path::new(ROOT));
        for event in events {
            disk.apply(event);
        }
        let directory = tempfile::tempdir().unwrap();
        disk.leave(Kept::Synced, &mut Random::new(1), directory.path()).unwrap();
        fs::read(directory.path().join(name)).ok()
    }

    #[test]
    fn only_synced_data_survives() {
        let written = [open(3, "a"), open(4, ""), write(3, b"one "), Event::Sync(3), write(3, b"two")];
        assert_eq!(left(&written, "a"), None, "the name is not synced");
        let mut synced = written.to_vec();
        synced.push(Event::Sync(4));
        assert_eq!(left(&synced, "a").unwrap(), b"one ");
        synced.push(Event::Sync(3));
        assert_eq!(left(&synced, "a").unwrap(), b"one two");
    }

    #[test]
    fn a_renamed_directory_keeps_its_synced_entries() {
        let [from, to] = ["old", "new"].map(|name| Path::new(ROOT).join(name));
        let mut events =
            std::vec![Event::MakeDirectory(from.clone()), open(3, "old/a"), open(4, "old"), Event::Sync(4)];
        events.extend([open(5, "old/b"), Event::Rename { from, to }]);
        assert_eq!(left(&events, "new/a"), None);
        events.extend([open(6, ""), Event::Sync(6)]);
        assert_eq!(["new/a", "new/b"].map(|name| left(&events, name).is_some()), [true, false]);
    }

    #[test]
    fn a_rename_is_durable_once_its_directory_is_synced() {
        let rename = Event::Rename { from: Path::new(ROOT).join("new"), to: Path::new(ROOT).join("a") };
        let mut events =
            std::vec![open(4, ""), open(3, "a"), write(3, b"old"), Event::Sync(3), Event::Sync(4)];
        events.extend([open(5, "new"), write(5, b"new"), Event::Sync(5), rename]);
        assert_eq!(left(&events, "a").unwrap(), b"old");
        events.push(Event::Sync(4));
        assert_eq!(left(&events, "a").unwrap(), b"new");
    }
}
