//! Runs the processes of one node, as `serve` and a service manager do, and watches how they end.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use paxos_server::{Failure, Node, Server, admin};
use tokio::{task::JoinHandle, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    feature::Feature,
    lock::lock,
    machine::{Disk, Machine, Process},
    network::Port,
    observed::{Processes, Program},
    service,
    world::World,
};
use crate::{
    node::{self, Config},
    values::ValueDirectory,
};

const RESTART_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    Graceful,
    Kill,
    PowerFailure,
}

impl Stop {
    pub(super) fn any() -> Self {
        [Self::Graceful, Self::Kill, Self::PowerFailure][fastrand::usize(..3)]
    }
}

/// What the processes of a node are made from.
#[derive(Clone, Debug)]
pub(super) struct Unit {
    pub(super) world: Arc<World>,
    pub(super) processes: Arc<Processes>,
    pub(super) machine: Arc<Machine>,
    pub(super) disk: Arc<Disk>,
    pub(super) config: Config,
    /// Part of the error with which the node may refuse to start.
    pub(super) refusal: Option<&'static str>,
}

#[derive(Debug)]
pub(super) struct Supervisor {
    unit: Unit,
    current: Arc<Mutex<Option<Process>>>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Supervisor {
    pub(super) fn start(unit: Unit) -> Self {
        let current = Arc::default();
        let stop = CancellationToken::new();
        let task = tokio::spawn(unit.clone().supervise(Arc::clone(&current), stop.clone()));
        Self { unit, current, stop, task }
    }

    pub(super) async fn stop(self, how: Stop) {
        let Self { unit, current, stop, task } = self;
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
        unit.processes.end(unit.config.id, false);
        if how == Stop::PowerFailure {
            unit.disk.lose_power();
        }
    }
}

impl Unit {
    async fn supervise(self, current: Arc<Mutex<Option<Process>>>, stop: CancellationToken) {
        let node = self.config.id;
        while !stop.is_cancelled() {
            let process = Process::new(Arc::clone(&self.machine), Arc::clone(&self.disk));
            *lock(&current) = Some(process.clone());
            let mut config = self.config.clone();
            config.platform = Arc::new(process.clone());
            let settings = config.for_server();
            let plan = &self.world.plan;
            let ending = match (plan.has(Feature::Service), plan.is_witness(node)) {
                (false, false) => {
                    let observe =
                        |serving: &Arc<node::Serving>| Some(Program::Store(Arc::clone(&serving.server)));
                    self.run(node::server(config), settings, observe, &stop).await
                }
                (true, false) => {
                    let observe = |replica: &_| Some(Program::Service(Clone::clone(replica)));
                    self.run(service::server(Port::Resp.address(node)), settings, observe, &stop).await
                }
                (false, true) => self.run(node::server(config).witness(), settings, |()| None, &stop).await,
                (true, true) => {
                    self.run(service::server(String::new()).witness(), settings, |()| None, &stop).await
                }
            };
            process.end().await;
            match ending {
                Ok(admin::Stop::Requested(_)) => {}
                Ok(admin::Stop::Repair(failure)) => self.world.event(format_args!("{failure}")),
                Ok(other) => return self.world.violation(format_args!("node {node} exited: {other:?}")),
                Err(_) if process.has_found_disk_full() => {
                    self.world.event(format_args!("node {node} cannot start on a full disk"));
                    sleep(RESTART_DELAY).await;
                }
                Err(failure) if self.refusal.is_some_and(|part| failure.to_string().contains(part)) => {
                    return self.world.reach("a node refuses to start");
                }
                Err(failure) => {
                    return self.world.violation(format_args!("node {node} cannot start: {failure}"));
                }
            }
        }
    }

    /// Fails if the node does not start.
    async fn run<R: Clone + Send + Sync + 'static>(
        &self,
        server: Server<R>,
        settings: paxos_server::Config,
        observe: fn(&R) -> Option<Program>,
        stop: &CancellationToken,
    ) -> Result<admin::Stop, Failure> {
        let node = self.config.id;
        let requested = || admin::Stop::Requested("a signal");
        let Some(started) = stop.run_until_cancelled(Box::pin(server.start(settings))).await else {
            return Ok(requested());
        };
        let running: Node<R> = started?;
        let program = observe(running.replica());
        program.iter().for_each(|program| self.processes.add(node, program.clone()));
        let ending = stop.run_until_cancelled(running.stop_requested()).await.unwrap_or_else(requested);
        let gives_up_values = ValueDirectory::new(self.disk.path()).needs_repair();
        if gives_up_values {
            self.world.reach("a value store is repaired");
            let mut groups = program.iter().flat_map(Program::groups).map(|group| group.id());
            if let Some(group) = groups.find(|group| !self.processes.has_other_copy(node, *group)) {
                self.world
                    .violation(format_args!("node {node} gave up the last running copy of group {group}"));
            }
        }
        Box::pin(running.shutdown()).await;
        self.processes.end(node, gives_up_values);
        Ok(ending)
    }
}
