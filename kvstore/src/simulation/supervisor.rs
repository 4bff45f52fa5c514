//! Runs the processes of one node, as `kvstore serve` and a service manager do, and watches how they end.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    lock::lock,
    machine::{Disk, Machine, Process},
    world::World,
};
use crate::{
    node::{Config, Error, Node},
    server::Server,
    values::ValueDirectory,
};

const RESTART_DELAY: Duration = Duration::from_secs(1);
/// A node that gives up its values may rely on an answer that is this old.
pub(super) const MAX_ANSWER_AGE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Graceful,
    Kill,
    PowerFailure,
}

/// The servers of all processes so far, oldest first, for checks that need the truth and not a node's report.
#[derive(Debug, Default)]
pub(super) struct Servers(Mutex<Vec<Observed>>);

#[derive(Debug)]
struct Observed {
    node: u64,
    server: Arc<Server>,
    ended: Option<Instant>,
    has_given_up_values: bool,
}

impl Servers {
    pub(super) fn running(&self, node: u64) -> Option<Arc<Server>> {
        lock(&self.0).iter().find(|it| it.node == node && it.ended.is_none()).map(|it| Arc::clone(&it.server))
    }

    pub(super) fn all(&self) -> Vec<Arc<Server>> {
        lock(&self.0).iter().map(|it| Arc::clone(&it.server)).collect()
    }

    fn end(&self, node: u64, has_given_up_values: bool) {
        for observed in lock(&self.0).iter_mut().filter(|it| it.node == node && it.ended.is_none()) {
            (observed.ended, observed.has_given_up_values) = (Some(Instant::now()), has_given_up_values);
        }
    }

    /// Whether a node other than `node` is running with the state of `group`, or was a moment ago.
    fn has_other_copy(&self, node: u64, group: usize) -> bool {
        lock(&self.0).iter().any(|other| {
            other.node != node
                && !other.has_given_up_values
                && other.ended.is_none_or(|ended| ended.elapsed() <= MAX_ANSWER_AGE)
                && other
                    .server
                    .cluster
                    .replicas
                    .get(group)
                    .is_some_and(|it| it.metrics().applied_index.get() > 0)
        })
    }
}

/// What the processes of a node are made from.
#[derive(Clone, Debug)]
pub(super) struct Service {
    pub(super) world: Arc<World>,
    pub(super) servers: Arc<Servers>,
    pub(super) machine: Arc<Machine>,
    pub(super) disk: Arc<Disk>,
    pub(super) config: Config,
}

#[derive(Debug)]
pub(super) struct Supervisor {
    service: Service,
    current: Arc<Mutex<Option<Process>>>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Supervisor {
    pub(super) fn start(service: Service) -> Self {
        let (current, stop) = (Arc::default(), CancellationToken::new());
        let task = tokio::spawn(service.clone().supervise(Arc::clone(&current), stop.clone()));
        Self { service, current, stop, task }
    }

    pub(super) async fn stop(self, how: Stop) {
        let Self { service, current, stop, task } = self;
        if how == Stop::Graceful {
            stop.cancel();
        } else {
            task.abort();
        }
        let process = lock(&current).clone().filter(|_| how != Stop::Graceful);
        if let Some(process) = process {
            process.end().await;
        }
        let _ = task.await;
        service.servers.end(service.config.id, false);
        if how == Stop::PowerFailure {
            service.disk.lose_power();
        }
    }
}

impl Service {
    async fn supervise(self, current: Arc<Mutex<Option<Process>>>, stop: CancellationToken) {
        let node = self.config.id;
        while !stop.is_cancelled() {
            let process = Process::new(Arc::clone(&self.machine), Arc::clone(&self.disk));
            *lock(&current) = Some(process.clone());
            let mut config = self.config.clone();
            config.platform = Arc::new(process.clone());
            let started = stop.run_until_cancelled(Box::pin(Node::start(config))).await;
            let is_excused = matches!(started, Some(Err(_))) && process.has_found_disk_full();
            let outcome = match started {
                Some(Ok(running)) => self.serve(running, &stop).await,
                Some(Err(error)) => Err(error),
                None => Ok(()),
            };
            process.end().await;
            match outcome {
                Ok(()) => {}
                Err(error) if error.needs_restart() => self.world.event(format_args!("{error}")),
                Err(_) if is_excused => {
                    self.world.event(format_args!("node {node} cannot start on a full disk"));
                    sleep(RESTART_DELAY).await;
                }
                Err(error) => return self.world.violation(format_args!("node {node} exited: {error}")),
            }
        }
    }

    async fn serve(&self, running: Node, stop: &CancellationToken) -> Result<(), Error> {
        let node = self.config.id;
        let server = Arc::clone(running.server());
        lock(&self.servers.0).push(Observed { node, server, ended: None, has_given_up_values: false });
        let outcome = stop.run_until_cancelled(running.stop_requested()).await.unwrap_or(Ok(()));
        let gives_up_values = ValueDirectory::new(self.disk.path()).needs_repair();
        if gives_up_values {
            self.world.reach("a value store is repaired");
            if let Some(group) = (0..self.world.plan.groups.into()).find(|group| {
                running.server().cluster.is_resident(*group) && !self.servers.has_other_copy(node, *group)
            }) {
                self.world
                    .violation(format_args!("node {node} gave up the last running copy of group {group}"));
            }
        }
        running.shutdown().await;
        self.servers.end(node, gives_up_values);
        outcome
    }
}
