//! Combines the partial backups of a sharded cluster's nodes into one.

use std::io::{self, Read, Write};

use super::format::{FileError, Header, Reader, Writer};

/// The header of the whole backup. The first of `parts` must have the first group. Fails unless each of the cluster's
/// `groups` appears exactly once.
pub(crate) fn merged_header(parts: &[Header], groups: usize) -> Result<Header, String> {
    let first = parts.first().filter(|first| first.groups.first().is_some_and(|it| it.group == 0));
    let mut header = first.ok_or("the first part lacks group 0")?.clone();
    if parts.iter().any(|part| part.cluster != header.cluster) {
        return Err("its nodes belong to different clusters".into());
    }
    header.groups = parts.iter().flat_map(|part| part.groups.clone()).collect();
    header.caveats = parts.iter().flat_map(|part| part.caveats.clone()).collect();
    header.groups.sort_by_key(|it| it.group);
    if header.groups.iter().map(|it| it.group as usize).eq(0..groups) {
        Ok(header)
    } else {
        Err(format!("its parts do not hold each of the {groups} groups exactly once"))
    }
}

/// Verifies `parts`, and copies their keys, and the settings and libraries of the first.
pub(crate) fn merge(
    header: &Header,
    mut parts: impl Iterator<Item = impl Read>,
    to: impl Write,
) -> Result<(), FileError> {
    let mut first = Reader::open(parts.next().ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?)?;
    let settings = first.header().settings.clone();
    let mut file = Writer::new(to, &Header { settings, ..header.clone() })?;
    copy_records(&mut first, &mut file)?;
    first.libraries().iter().try_for_each(|source| file.library(source))?;
    for part in parts {
        copy_records(&mut Reader::open(part)?, &mut file)?;
    }
    Ok(file.end()?)
}

fn copy_records(from: &mut Reader<impl Read>, to: &mut Writer<impl Write>) -> Result<(), FileError> {
    while let Some(record) = from.record()? {
        to.record(&record)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::GroupHeader;

    #[test]
    fn a_backup_needs_every_group_exactly_once() {
        let part = |groups: &[u32]| Header {
            groups: groups.iter().map(|&group| GroupHeader { group, ..GroupHeader::default() }).collect(),
            ..Header::default()
        };
        let merged = |parts: [&[u32]; 2]| merged_header(&parts.map(part), 4);
        assert_eq!(merged([&[0, 2], &[1, 3]]), Ok(part(&[0, 1, 2, 3])));
        for wrong in [[&[0, 2][..], &[1]], [&[0, 1, 2], &[2, 3]], [&[1, 3], &[0, 2]], [&[0, 1], &[1, 3]]] {
            assert!(merged(wrong).is_err(), "{wrong:?}");
        }
    }
}
