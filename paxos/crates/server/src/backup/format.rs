//! What the server needs to know about an application's backups.

use std::{
    fmt::Debug,
    io::{self, Read, Write},
    path::Path,
    time::Duration,
};

use async_trait::async_trait;
use paxos::{ApplyCommand, GroupId, StateMachine, node::Poison};

use super::salvage::Directory;
use crate::failure::{Failure, Result};

/// Opens an empty state machine for a group, with all the wrappers that it has in a node.
pub type OpenMachine = Box<dyn FnMut(GroupId) -> io::Result<Box<dyn StateMachine>>>;

/// The operations behind the subcommands `backup` and `archive verify`. Any of them may block.
#[async_trait(?Send)]
pub trait BackupFormat: Debug + Send + Sync {
    /// Reads the header of a backup.
    fn describe(&self, from: &mut dyn Read) -> Result<Summary>;

    /// Reads a whole backup. Fails unless it is complete, intact, and this program's.
    fn verify(&self, from: &mut dyn Read) -> Result<Summary>;

    /// Writes a backup of the running cluster at `endpoints`, and flushes `to`. It has every acknowledged write.
    async fn download(
        &self,
        endpoints: &[String],
        timeout: Duration,
        to: Box<dyn Write + Send>,
    ) -> Result<Summary>;

    /// Like [`download`](Self::download), but takes the states that these nodes have, even if they do not serve. The
    /// backup's caveats must say so.
    async fn rescue(
        &self,
        _endpoints: &[String],
        _timeout: Duration,
        _to: Box<dyn Write + Send>,
    ) -> Result<Summary> {
        Err(Failure::usage("this program cannot rescue a running node; stop it, and use --data-dir"))
    }

    /// Writes a backup of stopped nodes, with a [`Salvage`](super::Salvage) in `scratch`, and flushes `to`.
    async fn salvage(
        &self,
        directories: &[Directory],
        scratch: &Path,
        to: Box<dyn Write + Send>,
    ) -> Result<Summary>;

    /// The machines on which an archive is verified. They may keep files in the empty directory `scratch`.
    fn machines(&self, scratch: &Path) -> io::Result<OpenMachine>;

    /// When a command was proposed, in Unix milliseconds, or 0 if it changes nothing that a restore keeps. The archive
    /// uses this for entries whose uploader has restarted since they were chosen. It must not block.
    fn time_of(&self, _command: &ApplyCommand) -> Option<u64> {
        None
    }
}

/// The format of an application that defines none.
#[derive(Debug)]
pub(crate) struct NoBackups;

const NO_BACKUPS: &str = "this program does not support backups";

#[async_trait(?Send)]
impl BackupFormat for NoBackups {
    fn describe(&self, _: &mut dyn Read) -> Result<Summary> {
        Err(Failure::usage(NO_BACKUPS))
    }

    fn verify(&self, _: &mut dyn Read) -> Result<Summary> {
        Err(Failure::usage(NO_BACKUPS))
    }

    async fn download(&self, _: &[String], _: Duration, _: Box<dyn Write + Send>) -> Result<Summary> {
        Err(Failure::usage(NO_BACKUPS))
    }

    async fn salvage(&self, _: &[Directory], _: &Path, _: Box<dyn Write + Send>) -> Result<Summary> {
        Err(Failure::usage(NO_BACKUPS))
    }

    fn machines(&self, _: &Path) -> io::Result<OpenMachine> {
        Err(io::Error::other(NO_BACKUPS))
    }
}

/// Describes a backup.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Summary {
    /// Distinguishes it from all other backups, so that nodes can tell whether they restore the same one.
    pub id: String,
    /// The number of groups that a restored cluster has by default.
    pub groups: u16,
    /// Follows "saved FILE: ".
    pub line: String,
    /// What `backup show` prints.
    pub details: String,
    /// What the subcommands print with `--output json`.
    pub json: String,
    /// What it may lack, or include in excess.
    pub caveats: Vec<String>,
}

/// The caveat of a backup that has the state of `group` before a poison command.
pub(crate) fn poison_caveat(group: GroupId, poison: &Poison) -> String {
    format!(
        "group {group}: this rescued state is the one before the poison command in slot {}; if another node has got past that, \
         its later writes are missing",
        poison.slot
    )
}
