//! Raises an alarm if a state was too damaged to be opened. That is before its group exists, so the backend cannot.

use std::{
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use paxos::{
    GroupId, Node, NodeError, StateMachine, alarm::AlarmKind, internal::tasks::spawn, service::Origin,
};
use tokio::time::timeout;

use super::state::{Open, Opened, Serving};

const SHOWN: Duration = Duration::from_hours(1);

pub(super) fn report<R: 'static>(open: Open<R>) -> Open<R> {
    Arc::new(move |data| {
        let before = data.damaged().map(|path| (identify(&path), path));
        let opened = open(data)?;
        Ok(match before.into_iter().find(|(file, path)| identify(path) != *file) {
            Some((_, kept)) => Box::new(Replacement { opened, kept }),
            None => opened,
        })
    })
}

/// The time distinguishes two files that got the same inode.
fn identify(path: &Path) -> Option<(u64, i64, i64)> {
    path.metadata().ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))
}

/// An empty state in place of the one that is now at `kept`.
struct Replacement<R> {
    opened: Box<dyn Opened<R>>,
    kept: PathBuf,
}

#[async_trait]
impl<R> Opened<R> for Replacement<R> {
    fn machine(&mut self) -> &mut dyn StateMachine {
        self.opened.machine()
    }

    fn into_machine(self: Box<Self>) -> Box<dyn StateMachine> {
        self.opened.into_machine()
    }

    fn set_time_back_to(&mut self, time_ms: u64) {
        self.opened.set_time_back_to(time_ms);
    }

    async fn start(
        self: Box<Self>,
        node: &Node,
        group: GroupId,
        origin: Origin,
    ) -> Result<(R, Arc<dyn Serving>), NodeError> {
        let (replica, serving) = self.opened.start(node, group, origin).await?;
        let group = serving.group().clone();
        let text = format!(
            "had a damaged state at this node's start, which is kept as {}; check the disk",
            self.kept.display()
        );
        group.alarms().set(AlarmKind::StateSetAside, Some(text));
        spawn(async move {
            if timeout(SHOWN, group.wait_halted()).await.is_err() {
                group.alarms().set(AlarmKind::StateSetAside, None);
            }
        });
        Ok((replica, serving))
    }
}
