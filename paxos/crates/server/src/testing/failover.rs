//! A client that follows the leader of a test cluster, like one in another process.

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use paxos::{
    Group, ProposeError, Read, ReadError,
    service::{Cursor, Endpoint, Error, Replica},
    sessions::{ClientOptions, Proposer, SessionClient},
    typed::Service,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

type Outcomes = Vec<Result<Bytes, ProposeError>>;
type ProposeAll =
    dyn Fn(Vec<Bytes>, Duration) -> Pin<Box<dyn Future<Output = Outcomes> + Send>> + Send + Sync;

/// A running replica of any version of the service.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) group: Group,
    endpoint: Arc<dyn Endpoint>,
    propose_all: Arc<ProposeAll>,
}

impl Target {
    async fn while_leader<T, F>(self, attempt: impl FnOnce(Arc<dyn Endpoint>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut leader = self.group.leader();
        tokio::select! {
            outcome = attempt(self.endpoint) => outcome,
            _ = leader.changed() => Err(ReadError::NotLeader { leader: None }.into()),
        }
    }

    pub(super) fn new<S: Service>(replica: Replica<S>) -> Self {
        Self {
            group: replica.group().clone(),
            endpoint: replica.handle().endpoint(),
            propose_all: Arc::new(move |commands, limit| {
                let replica = replica.clone();
                Box::pin(async move { replica.propose_all(commands, limit).await })
            }),
        }
    }
}

/// The running replicas, by node.
#[derive(Clone)]
pub(super) struct Targets(pub(super) watch::Receiver<BTreeMap<u64, Target>>);

impl Targets {
    /// The replica that leads at the highest ballot, if any does.
    pub(super) fn leader(&self) -> Option<Target> {
        let targets = self.0.borrow();
        let leaders = targets.values().filter(|it| it.group.is_leader() && it.group.halted().is_none());
        leaders.max_by_key(|target| *target.group.leader().borrow()).cloned()
    }

    pub(super) async fn wait_for_leader(&self) -> Target {
        loop {
            if let Some(leader) = self.leader() {
                return leader;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Retries a read at each new leader, until the deadline.
    async fn read<T, F>(&self, attempt: impl Fn(Arc<dyn Endpoint>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let retry = async {
            loop {
                match self.wait_for_leader().await.while_leader(&attempt).await {
                    Err(Error::Unavailable(_)) => sleep(POLL_INTERVAL).await,
                    outcome => return outcome,
                }
            }
        };
        timeout(ClientOptions::default().deadline, retry).await.map_err(|_| ReadError::Expired)?
    }
}

impl Proposer for Targets {
    async fn propose_all(&self, commands: Vec<Bytes>, limit: Duration) -> Outcomes {
        match self.leader() {
            Some(leader) => (leader.propose_all)(commands, limit).await,
            None => vec![Err(ProposeError::Expired); commands.len()],
        }
    }
}

pub(super) struct Failover {
    session: SessionClient<Targets>,
    targets: Targets,
}

impl Failover {
    pub(super) fn new(targets: Targets) -> Self {
        Self { session: SessionClient::new([targets.clone()], ClientOptions::default()), targets }
    }
}

#[async_trait]
impl Endpoint for Failover {
    async fn call(&self, command: Bytes) -> Result<Bytes, Error> {
        Ok(self.session.call(command).await?)
    }

    async fn query(&self, read: Read, query: Bytes) -> Result<Bytes, Error> {
        let query = &query;
        self.targets.read(|leader| async move { leader.query(read, query.clone()).await }).await
    }

    async fn watch(&self, query: Bytes, after: Option<Cursor>) -> Result<(Bytes, Cursor), Error> {
        let query = &query;
        let attempt = |leader: Arc<dyn Endpoint>| async move { leader.watch(query.clone(), after).await };
        if after.is_none() {
            return self.targets.read(attempt).await;
        }
        self.targets.leader().ok_or(ReadError::NotLeader { leader: None })?.while_leader(attempt).await
    }
}
