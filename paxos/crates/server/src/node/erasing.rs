//! Hides the type of the replica from the node, which is therefore compiled once, instead of in every program.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;

use super::{
    application::Application,
    definition::{Definition, Extras},
    layout::Layout,
    ports::Ports,
    running::Running,
    stages::{Opening, Starting},
};
use crate::{admin::Protocol, backup::BackupFormat, config::Exposure, failure::Result};

/// Carries the replica from the application to the rest of the program's code.
#[derive(Clone)]
pub(crate) struct ReplicaCell<R>(Arc<OnceLock<R>>);

impl<R> ReplicaCell<R> {
    pub(crate) fn get(&self) -> &R {
        self.0.get().expect("the node runs the program's code only after the application has started")
    }
}

pub(crate) fn erase<R: Clone + Send + Sync + 'static>(
    definition: Definition<R>,
) -> (Definition<()>, ReplicaCell<R>) {
    let Definition { program, application, extras, is_witness, is_incomplete } = definition;
    let cell = ReplicaCell(Arc::<OnceLock<R>>::default());
    let mut erased = Extras::default();
    for routes in extras.routes {
        let cell = cell.clone();
        erased.routes.push(Box::new(move |()| routes(cell.get().clone())));
    }
    for listen in extras.listeners {
        let cell = cell.clone();
        erased.listeners.push(Box::new(move |ports| ports.with_replica(cell.0, listen)));
    }
    for task in extras.tasks {
        let cell = cell.clone();
        erased.tasks.push(Box::new(move |(), group| task(cell.get().clone(), group)));
    }
    for expose in extras.metrics {
        let cell = cell.clone();
        erased.metrics.push(Box::new(move |(), to| expose(cell.get(), to)));
    }
    let application = Box::new(Erased { application, cell: cell.clone() });
    (Definition { program, application, extras: erased, is_witness, is_incomplete }, cell)
}

struct Erased<R> {
    application: Box<dyn Application<Replica = R>>,
    cell: ReplicaCell<R>,
}

#[async_trait]
#[warn(clippy::missing_trait_methods, reason = "a default would hide the application's own method")]
impl<R: Clone + Send + Sync + 'static> Application for Erased<R> {
    type Replica = ();

    fn layout(&self) -> Layout {
        self.application.layout()
    }

    fn backups(&self) -> Arc<dyn BackupFormat> {
        self.application.backups()
    }

    fn protocol(&self) -> Option<Arc<dyn Protocol>> {
        self.application.protocol()
    }

    fn check(&self) -> Result<Vec<String>> {
        self.application.check()
    }

    fn exposure(&self) -> Exposure {
        self.application.exposure()
    }

    fn listen(&mut self, ports: &mut Ports<()>) -> Result<()> {
        ports.with_replica(self.cell.0.clone(), |ports| self.application.listen(ports))
    }

    fn endpoint(&self, peer: &str) -> Option<String> {
        self.application.endpoint(peer)
    }

    fn open(&mut self, opening: &mut Opening<'_>) -> Result<()> {
        self.application.open(opening)
    }

    fn tune(&self, config: &mut paxos::node::Config) {
        self.application.tune(config);
    }

    async fn start(self: Box<Self>, starting: &Starting) -> Result<((), Arc<dyn Running>)> {
        let (replica, running) = self.application.start(starting).await?;
        self.cell.0.get_or_init(|| replica);
        Ok(((), running))
    }
}
