//! Replaces `store` without the feature `archive`. A store cannot be opened, so no other method can be called.

use std::{
    convert::Infallible,
    io::{self, Read, Write},
    sync::Arc,
};

use super::{
    config::ArchiveAccess,
    error::{Error, Result},
    object::Listed,
};
use crate::platform::Platform;

#[derive(Clone, Debug)]
pub(crate) struct Store(Infallible);

pub(super) struct Reader(Infallible);

pub(super) struct Writer(Infallible);

impl Store {
    pub(crate) fn open(_: &str, _: &ArchiveAccess) -> Result<Self> {
        let advice = "build it with the cargo feature 'archive' of kvstore or paxos-server";
        Err(Error::Config(format!("archives and backup URLs are not built into this program; {advice}")))
    }

    pub(crate) fn retrying(self) -> Self {
        self
    }

    pub(crate) fn on(self, _: Arc<dyn Platform>) -> Self {
        self
    }

    pub(crate) fn url(&self, _: &str) -> String {
        match self.0 {}
    }

    pub(super) fn without_keys(&self) -> Self {
        match self.0 {}
    }

    pub(super) fn directories(&self) -> Result<Vec<String>> {
        match self.0 {}
    }

    pub(super) fn list<T>(&self, _: &str, _: &str, _: impl Fn(Listed<'_>) -> Option<T>) -> Result<Vec<T>> {
        match self.0 {}
    }

    pub(super) fn modified(&self, _: &str) -> Result<u64> {
        match self.0 {}
    }

    pub(super) fn probe(&self, _: &str) -> Result<()> {
        match self.0 {}
    }

    pub(super) fn read(&self, _: &str) -> Result<Reader> {
        match self.0 {}
    }

    pub(super) fn create(&self, _: &str) -> Result<Writer> {
        match self.0 {}
    }

    pub(super) fn read_backup(&self) -> Result<Box<dyn Read + Send>> {
        match self.0 {}
    }

    pub(super) fn create_backup(&self, _: &str) -> Result<Writer> {
        match self.0 {}
    }

    pub(super) fn delete(&self, _: &[String]) -> Result<()> {
        match self.0 {}
    }
}

impl Reader {
    pub(super) fn read_bytes(&self) -> u64 {
        match self.0 {}
    }
}

impl Writer {
    pub(super) fn finish(self) -> Result<u64> {
        match self.0 {}
    }
}

impl Read for Reader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        match self.0 {}
    }
}

impl Write for Writer {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        match self.0 {}
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.0 {}
    }
}
