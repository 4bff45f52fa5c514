//! The manifest of a multi-part AOF (Redis 7 and later), which lists a base file and incremental files.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};

use crate::{cli::lines::directory_of, resp::Parser};

/// A line of a manifest.
#[derive(Debug, PartialEq, Eq)]
struct Entry {
    name: String,
    sequence: u64,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Base,
    Incremental,
    /// Superseded by a rewrite, and about to be deleted.
    History,
}

pub(super) fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

/// The only manifest in a directory.
pub(super) fn find(directory: &Path) -> Result<PathBuf> {
    match &manifests_in(directory)?[..] {
        [manifest] => Ok(manifest.clone()),
        [] => bail!(
            "the directory has no AOF manifest (*.manifest); name Redis' appendonlydir, appendonly.aof or \
             dump.rdb, or for a kvstore data directory, a file from 'kvstore backup save --data-dir'"
        ),
        [first, ..] => bail!("the directory has several manifests; name one, such as {}", first.display()),
    }
}

/// The manifest next to `file` that lists it, if there is one.
pub(super) fn listing(file: &Path) -> Option<PathBuf> {
    let lists_file = |manifest: &PathBuf| {
        entries(manifest).is_ok_and(|entries| entries.iter().any(|entry| file.ends_with(&entry.name)))
    };
    manifests_in(directory_of(file)).ok()?.into_iter().find(lists_file)
}

/// The files of an AOF in the order in which they are replayed.
pub(super) fn files(manifest: &Path) -> Result<Vec<PathBuf>> {
    let mut entries = entries(manifest)?;
    // Incremental files are numbered consecutively, and a new one is listed before it is written to.
    let incremental = entries.iter().filter(|entry| entry.kind == Kind::Incremental);
    let last_listed = incremental.map(|entry| entry.sequence).max().unwrap_or_default();
    entries.retain(|entry| entry.kind != Kind::History);
    entries.sort_by_key(|entry| (entry.kind, entry.sequence));
    let first = entries.first().context("the manifest lists no files")?;
    ensure!(first.kind == Kind::Base || first.sequence == 1, "the manifest lists no base file");
    for (entry, next) in entries.iter().zip(entries.iter().skip(1)) {
        ensure!(next.kind != Kind::Base, "the manifest lists more than one base file");
        ensure!(
            entry.kind == Kind::Base || entry.sequence.checked_add(1) == Some(next.sequence),
            "in the manifest, {} is not the successor of {}",
            next.name,
            entry.name
        );
    }

    let directory = directory_of(manifest);
    let prefix = format!("{}.", manifest.file_stem().unwrap_or_default().display());
    for file in fs::read_dir(directory)? {
        let file = file?;
        let name = file.file_name().to_string_lossy().into_owned();
        let sequence =
            name.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(".incr.aof")?.parse().ok());
        if sequence.is_some_and(|sequence: u64| sequence > last_listed) && file.metadata()?.len() > 0 {
            bail!("the manifest is out of date: it does not list {name}; copy the directory again");
        }
    }
    Ok(entries.iter().map(|entry| directory.join(&entry.name)).collect())
}

fn manifests_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut manifests = Vec::new();
    for file in fs::read_dir(directory)? {
        let file = file?;
        // Redis writes `temp-*` and renames it; macOS adds `._*` to archives.
        let is_ignored =
            ["temp-", "._"].iter().any(|prefix| file.file_name().to_string_lossy().starts_with(prefix));
        if is_manifest(&file.path()) && !is_ignored {
            manifests.push(file.path());
        }
    }
    manifests.sort();
    Ok(manifests)
}

fn entries(manifest: &Path) -> Result<Vec<Entry>> {
    let text = crate::net::decode_text(&fs::read(manifest)?).context("the manifest is not text")?;
    let lines =
        text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let entry = |(line, number)| {
        Entry::parse(line).with_context(|| {
            format!("line {number} of the manifest is invalid; expected 'file NAME seq NUMBER type b|i|h'")
        })
    };
    lines.map(entry).collect()
}

impl Entry {
    /// Parses pairs of names and values, which are quoted like the arguments of an inline command.
    fn parse(line: &str) -> Option<Self> {
        let mut buffer = format!("{line}\n").into_bytes();
        let mut parser = Parser::default();
        parser.parse(&mut buffer).ok().filter(|()| !parser.is_empty())?;
        let words: Vec<_> = parser.command(0, &buffer).from(0).collect();
        let field = |wanted: &str| {
            let [_, value] = words.as_chunks().0.iter().find(|[name, _]| crate::resp::is(name, wanted))?;
            str::from_utf8(value).ok()
        };
        let kind = match field("type")? {
            "b" => Kind::Base,
            "i" => Kind::Incremental,
            "h" => Kind::History,
            _ => return None,
        };
        let name = field("file").filter(|name| !name.is_empty() && !name.contains('/'))?;
        Some(Self { name: name.to_owned(), sequence: field("seq")?.parse().ok()?, kind })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_may_have_quoted_names_and_unknown_fields_but_no_paths() {
        let entry = Entry::parse(r#"seq 2 file "my log.2.incr.aof" type i startoffset 0"#);
        assert_eq!(
            entry,
            Some(Entry { name: "my log.2.incr.aof".into(), sequence: 2, kind: Kind::Incremental })
        );
        for line in ["file ../a seq 1 type b", "file a seq 1 type", "file a seq x type b", "*3", "file \"a"] {
            assert_eq!(Entry::parse(line), None, "{line}");
        }
    }
}
