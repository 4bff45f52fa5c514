//! The backups of a service, for the subcommands: a snapshot of each of its state machines.

use std::{
    fmt,
    io::{self, Read, Write},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use paxos::{ApplyCommand, GroupId, StateMachine, sessions::Command};

use super::{
    directory::DataDir,
    salvage::most_recent,
    state::{Open, State},
};
use crate::{
    admin::{Admin, Http, remote::Take},
    backup::{
        BackupFormat, Directory, OpenMachine, Salvage, Summary,
        file::{self, BackupHeader},
    },
    failure::{Failure, Result},
    node::Layout,
    shards::GROUP,
    terminal::utc,
};

/// The years 2004 to 2109, in Unix milliseconds.
const PLAUSIBLE_TIMES: Range<u64> = 1 << 40..1 << 42;

pub(crate) struct Backups {
    open: Open<()>,
    /// 0 if the service is not sharded.
    shards: u16,
    http: Http,
}

impl Backups {
    pub(crate) fn new<R: 'static>(state: &State<R>, http: Http) -> Self {
        Self { open: state.open_machine(), shards: state.shards(), http }
    }

    fn admin(&self, endpoints: &[String], timeout: Duration) -> Admin {
        Admin::over(self.http.clone(), endpoints.to_vec()).with_timeout(timeout)
    }

    async fn save_directories(
        &self,
        directories: &[Directory],
        scratch: &Path,
        mut to: impl Write,
    ) -> anyhow::Result<BackupHeader> {
        let program = self.http.program;
        let groups = self.shards + 1;
        ensure!(directories.iter().all(|it| it.groups == groups), "it has another number of shards");
        let mut salvage = Salvage::open(program, directories, scratch, Layout::default().log, &[]).await?;
        let paths = salvage.paths();
        let mut headers = Vec::new();
        for group in (GROUP.0..=self.shards.max(1).into()).map(GroupId) {
            let place = |path: &PathBuf| {
                let data = DataDir::new(program, path);
                if self.shards > 0 { data.shard(group) } else { data }
            };
            let places: Vec<_> = paths.iter().map(place).collect();
            let found = most_recent(&mut salvage, group, &self.open, &places).await?;
            let Directory { cluster, owner, .. } = &directories[found.index];
            let mut header =
                BackupHeader::new(program, cluster.clone(), owner.node, groups, group, found.state.applied());
            header.caveats = found.caveats;
            header.caveats.extend(headers.is_empty().then(|| salvage.caveat()));
            file::write(&mut to, &header, found.state.snapshot()?)?;
            headers.push(header);
        }
        headers.into_iter().reduce(BackupHeader::merge).context("the service has no group")
    }
}

#[async_trait(?Send)]
impl BackupFormat for Backups {
    fn describe(&self, from: &mut dyn Read) -> Result<Summary> {
        Ok(summary(file::open(self.http.program, from).map_err(Failure::error)?.0))
    }

    fn verify(&self, from: &mut dyn Read) -> Result<Summary> {
        file::verify(self.http.program, from).map(summary).map_err(Failure::error)
    }

    async fn download(
        &self,
        endpoints: &[String],
        timeout: Duration,
        to: Box<dyn Write + Send>,
    ) -> Result<Summary> {
        self.admin(endpoints, timeout).download(Take::Served, counted(to)).await.map(summary)
    }

    async fn rescue(
        &self,
        endpoints: &[String],
        timeout: Duration,
        to: Box<dyn Write + Send>,
    ) -> Result<Summary> {
        self.admin(endpoints, timeout).download(Take::AsItIs, counted(to)).await.map(summary)
    }

    async fn salvage(
        &self,
        directories: &[Directory],
        scratch: &Path,
        to: Box<dyn Write + Send>,
    ) -> Result<Summary> {
        Ok(summary(self.save_directories(directories, scratch, counted(to)).await?))
    }

    fn time_of(&self, command: &ApplyCommand) -> Option<u64> {
        match Command::decode(&command.payload)? {
            // The commands of an untyped machine may happen to look like these, but have no such time.
            Command::Open { stamp_ms, .. } | Command::Close { stamp_ms, .. } => {
                PLAUSIBLE_TIMES.contains(&stamp_ms).then_some(0)
            }
            Command::Call(..) | Command::Bare(_) => paxos::internal::service::time_of(&command.payload),
        }
    }

    fn machines(&self, scratch: &Path) -> io::Result<OpenMachine> {
        let open = Arc::clone(&self.open);
        let data = DataDir::new(self.http.program, scratch);
        Ok(Box::new(move |group| {
            let data = data.shard(group);
            data.make_empty()?;
            Ok(open(&data)?.into_machine())
        }))
    }
}

impl fmt::Debug for Backups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backups").field("shards", &self.shards).finish_non_exhaustive()
    }
}

/// The size of a snapshot is not known in advance.
fn counted(to: Box<dyn Write + Send>) -> impl Write + Send {
    let style = ProgressStyle::with_template("{bytes} saved").expect("the template is valid");
    ProgressBar::no_length().with_style(style).with_finish(ProgressFinish::AndClear).wrap_write(to)
}

fn summary(header: BackupHeader) -> Summary {
    let taken_at = utc(header.taken_at);
    let (line, size) = match header.shards {
        0 => (format!("slot {}, saved at {taken_at}", header.slot), format!("slot      {}", header.slot)),
        shards => (format!("{shards} shards, saved at {taken_at}"), format!("shards    {shards}")),
    };
    let mut details = vec![
        format!("cluster   {}, taken at node {}", header.cluster, header.node),
        format!("taken     {taken_at}, by {} {}", header.program, header.version),
        format!("id        {}", header.id),
        size,
    ];
    details.extend(header.caveats.iter().map(|caveat| format!("note      {caveat}")));
    let json = serde_json::to_string(&header).expect("a header has only string keys");
    let BackupHeader { id, shards, caveats, .. } = header;
    Summary { id, groups: shards.saturating_add(1), line, details: details.join("\n"), json, caveats }
}
