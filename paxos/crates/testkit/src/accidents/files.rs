//! What happens to a file or a folder, and how an operator undoes it.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The name of the earlier copy that [`Accident::Older`] needs.
pub(super) const OLDER: &str = "older";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accident {
    Missing,
    Empty,
    Truncated,
    Flipped,
    Older,
    MountPoint,
    OnlyOneLeft,
}

/// The paths below `root`, grouped by their names without numbers, which change while a node runs.
pub(super) fn by_kind(root: &Path) -> BTreeMap<String, Vec<PathBuf>> {
    let mut kinds = BTreeMap::<_, Vec<_>>::new();
    let mut pending = entries(root);
    while let Some(path) = pending.pop() {
        pending.extend(entries(&path));
        let name = path.strip_prefix(root).expect("a part of the directory").to_string_lossy();
        let words =
            name.split(['/', '-', '.']).filter(|word| !word.starts_with(|it: char| it.is_ascii_digit()));
        let kind = words.collect::<Vec<_>>().join(" ") + if path.is_dir() { "/" } else { "" };
        kinds.entry(kind).or_default().push(path);
    }
    kinds
}

fn entries(path: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<_> =
        fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path()).collect();
    entries.sort();
    entries
}

pub(super) fn copy(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir_all(to).expect("a new directory");
        entries(from).iter().for_each(|entry| copy(entry, &to.join(entry.file_name().expect("a name"))));
    } else if from.exists() {
        fs::copy(from, to).expect("a copy");
    }
}

fn has_only_locks(path: &Path) -> bool {
    if path.is_dir() {
        return entries(path).iter().all(|entry| has_only_locks(entry));
    }
    // That of a log shows that the node has run.
    path.to_string_lossy().to_lowercase().ends_with("lock") && !path.ends_with("leveldb/LOCK")
}

fn remove(path: &Path) {
    let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
}

impl Accident {
    pub(super) const ALL: [Self; 7] = [
        Self::Missing,
        Self::Empty,
        Self::Truncated,
        Self::Flipped,
        Self::Older,
        Self::MountPoint,
        Self::OnlyOneLeft,
    ];

    pub(super) fn can_affect(self, path: &Path) -> bool {
        let has_bytes = path.metadata().is_ok_and(|it| it.is_file() && it.len() > 0);
        match self {
            Self::Missing => true,
            Self::Empty | Self::Older => has_bytes || path.is_dir(),
            Self::Truncated | Self::Flipped => has_bytes,
            Self::MountPoint => path.is_dir(),
            // A directory with nothing but a lock is a new one.
            Self::OnlyOneLeft => !has_only_locks(path),
        }
    }

    pub(super) fn inflict(
        self,
        root: &Path,
        path: &Path,
        aside: &Path,
        random: &mut fastrand::Rng,
    ) -> Damage {
        let mut damage = Damage { aside: aside.into(), saved: Vec::new(), mounted: None };
        // A log in one database file can only go back as a whole.
        if path.ends_with("sqlite.db") {
            for companion in ["sqlite.db-wal", "last-commit"].map(|name| path.with_file_name(name)) {
                copy(&damage.take(&companion), &companion);
            }
        }
        match self {
            Self::Missing => drop(damage.take(path)),
            Self::Empty if damage.take(path).is_dir() => fs::create_dir(path).expect("a new directory"),
            Self::Empty => fs::write(path, "").expect("a new file"),
            Self::Truncated | Self::Flipped => {
                let mut bytes = fs::read(damage.take(path)).expect("a file");
                // Logs are padded with zeros.
                let used: Vec<_> = (0..bytes.len().min(1 << 20)).filter(|at| bytes[*at] != 0).collect();
                let at = random.choice(used).unwrap_or_default();
                println!("    at byte {at} of {}", bytes.len());
                bytes[at] ^= 1 << random.u8(..8);
                fs::write(path, if self == Self::Flipped { &bytes } else { &bytes[..at] })
                    .expect("a new file");
            }
            Self::Older => {
                damage.take(path);
                copy(&aside.join(OLDER), path);
            }
            Self::MountPoint => {
                let mount = Command::new("mount").arg("--bind").args([path, path]).output();
                // An ordinary user links to the other disk instead.
                if !mount.is_ok_and(|it| it.status.success()) {
                    std::os::unix::fs::symlink(damage.take(path), path).expect("a link");
                }
                damage.mounted = Some(path.into());
            }
            Self::OnlyOneLeft => {
                for folder in path.ancestors().skip(1).take_while(|folder| folder.starts_with(root)) {
                    entries(folder)
                        .iter()
                        .filter(|it| !path.starts_with(it))
                        .for_each(|it| drop(damage.take(it)));
                }
            }
        }
        damage
    }
}

/// Dropping it ends a mount.
pub(super) struct Damage {
    aside: PathBuf,
    /// The paths that were moved aside, where they are numbered in this order.
    saved: Vec<PathBuf>,
    mounted: Option<PathBuf>,
}

impl Damage {
    /// Moves `path` aside if it exists, and returns where to.
    fn take(&mut self, path: &Path) -> PathBuf {
        if let Some(number) = self.saved.iter().position(|saved| saved == path) {
            remove(path);
            return self.aside.join(number.to_string());
        }
        let to = self.aside.join(self.saved.len().to_string());
        let _ = fs::rename(path, &to);
        self.saved.push(path.into());
        to
    }

    pub(super) fn put_back(&self) {
        for (number, path) in self.saved.iter().enumerate() {
            remove(path);
            let _ = path.parent().map(fs::create_dir_all);
            let _ = fs::rename(self.aside.join(number.to_string()), path);
        }
    }
}

impl Drop for Damage {
    fn drop(&mut self) {
        match &self.mounted {
            Some(link) if link.is_symlink() => self.put_back(),
            Some(path) => drop(Command::new("umount").arg("--lazy").arg(path).output()),
            None => {}
        }
    }
}
