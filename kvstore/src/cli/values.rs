//! `kvstore values`: works on the value store of a stopped node.

use std::{fs::TryLockError, path::PathBuf};

use anyhow::Context as _;
use clap::Subcommand;
use paxos_server::{Exit, Failure};

use crate::{cli::lines::print_line, program::Result, values::ValueDirectory};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ValuesCommand {
    /// Abandon a repair that cannot finish, and use the store that it set aside again
    PutBack {
        /// The data directory of a stopped node
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
}

pub(super) fn run(ValuesCommand::PutBack { data_dir }: &ValuesCommand) -> Result {
    let failed = || format!("cannot put back the value store of {}", data_dir.display());
    let _lock = match data_dir
        .join("lock")
        .exists()
        .then(|| paxos::internal::directory::lock(data_dir))
        .transpose()
    {
        Err(TryLockError::WouldBlock) => return Err(Failure::error(failed() + ": stop the node first")),
        lock => lock.with_context(failed)?,
    };
    let abandoned = ValueDirectory::new(data_dir).put_back().with_context(failed)?;
    print_line!("the value store is back in place; start the node");
    if let Some(path) = abandoned {
        print_line!("once it is ready, delete {}", path.display());
    }
    Ok(Exit::Ok)
}
