#[deprecated = "use `backup::{Source, DirectoryError, save_directory}`"]
pub mod directory {
    use std::{io::Write, path::Path};

    pub use crate::backup::{DirectoryError, Source};
    use crate::backup::{Header, save_directory};

    pub async fn save(source: &Source, copy_in: &Path, to: impl Write) -> Result<Header, DirectoryError> {
        save_directory(source, copy_in, |_| to).await
    }
}

#[deprecated = "use `backup::{Header, Reader, Writer}`"]
pub mod file {
    pub use crate::backup::{FileError, Reader, Record, Writer};

    pub type Facts = crate::backup::Header;
    pub type GroupFacts = crate::backup::GroupHeader;

    #[doc(hidden)]
    impl<R: std::io::Read> Reader<R> {
        #[deprecated = "use `header`"]
        pub const fn facts(&self) -> &Facts {
            self.header()
        }
    }
}

#[deprecated = "set `node::Config::restore`"]
pub mod restore {
    pub use crate::backup::states::{read_states as states, save_initial_snapshots as found};
}

#[deprecated = "use the `kvstore export` and `kvstore import` commands"]
pub mod text {
    pub use crate::backup::export::{Contents, write_collection as make, write_string as set};

    pub type Commands = crate::backup::export::RespWriter;
    pub type Line = crate::backup::export::JsonLine;
    pub type Taken = crate::backup::export::Entry;

    #[doc(hidden)]
    impl Line {
        pub fn read(line: &[u8]) -> Result<Taken, String> {
            Self::parse(line).map_err(|error| error.to_string())
        }
    }
}

#[deprecated = "use the `KV.BACKUP` command"]
pub mod running {
    use std::{io, sync::Arc, time::Duration};

    use bytes::Bytes;
    use paxos::{ReadError, node::Group};

    use crate::{
        backup::Header,
        cluster::Replica,
        machine::Copies,
        platform::System,
        services::backup::{self, BackupError, BackupStream},
    };

    #[derive(Debug)]
    pub struct Backups(backup::Backups);

    impl Backups {
        pub fn new(_: Copies) -> Self {
            Self(backup::Backups::default())
        }
    }

    #[derive(Debug, thiserror::Error)]
    pub enum NotBegun {
        #[error("{}", BackupError::Busy)]
        Busy,
        #[error(transparent)]
        Unread(#[from] ReadError),
    }

    #[derive(Debug)]
    pub struct Running {
        pub facts: Header,
        stream: BackupStream,
    }

    impl Running {
        pub async fn begin(
            backups: &Backups,
            groups: &[Group],
            cluster: &str,
            node: u64,
        ) -> Result<Self, NotBegun> {
            let replicas: Vec<_> = groups
                .iter()
                .enumerate()
                .map(|(index, group)| {
                    Arc::new(Replica::new(index, group.clone(), Duration::ZERO, Arc::new(System::default())))
                })
                .collect();
            match backups.0.begin(&replicas, Header::new(cluster, node), false).await {
                Ok((facts, stream)) => Ok(Self { facts, stream }),
                Err(BackupError::Busy) => Err(NotBegun::Busy),
                Err(BackupError::Read(error)) => Err(error.into()),
            }
        }

        pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
            self.stream.next().await
        }
    }
}
