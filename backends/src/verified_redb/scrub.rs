//! Verifies the last commit on the disk, whatever redb has cached.

use redb::BackendError;

use super::{
    file::VerifiedFile,
    format::{self, HEADER_BYTES, Header, Link},
};

struct Walk<'a> {
    file: &'a VerifiedFile,
    header: Header,
    /// The keys up to this one have been verified.
    done: &'a mut Vec<u8>,
    bytes: u64,
    max_bytes: u64,
}

impl VerifiedFile {
    /// Verifies about `max_bytes` after the key `done`, and advances that. Returns the bytes that it has read, or `None` at the end.
    ///
    /// The file must have one table, whose keys are bytes. No commit may run meanwhile.
    pub fn scrub(&self, done: &mut Vec<u8>, max_bytes: u64) -> Result<Option<u64>, BackendError> {
        let header = self.header();
        let [tables, system] = header.roots();
        let mut bytes = 0;
        if done.is_empty() {
            let mut stored = [0; HEADER_BYTES];
            self.disk().read(0, &mut stored)?;
            if stored != header.0 && !self.is_header_torn() {
                return Err(self.reject(0));
            }
            let mut walk = Walk { file: self, header, done, bytes, max_bytes };
            system.map(|root| walk.visit(root, false)).transpose()?;
            bytes = walk.bytes;
        }
        let mut walk = Walk { file: self, header, done, bytes, max_bytes };
        let is_complete = tables.map_or(Ok(true), |root| walk.visit(root, true))?;
        Ok((!is_complete).then_some(walk.bytes))
    }
}

impl Walk<'_> {
    /// Returns whether it has reached the end of the subtree. Each link comes from a verified page, so the depth is that of the tree.
    fn visit(&mut self, link: Link, is_resumable: bool) -> Result<bool, BackendError> {
        let mut page = vec![0; link.bytes];
        self.file.disk().read(link.offset, &mut page)?;
        self.bytes += page.len() as u64;
        if format::checksum(&page, link.tree) != Some(link.checksum) {
            return Err(self.file.reject(link.offset));
        }
        for (child, last_key) in self.header.children(&page, link.tree).unwrap_or_default() {
            let last_key = last_key.filter(|_| is_resumable && !link.tree.has_definitions);
            if last_key.is_some_and(|key| *key <= **self.done) {
                continue;
            }
            if !self.visit(child, is_resumable)? {
                return Ok(false);
            }
            if let Some(key) = last_key.filter(|_| self.bytes >= self.max_bytes) {
                *self.done = key.into();
                return Ok(false);
            }
        }
        Ok(true)
    }
}
