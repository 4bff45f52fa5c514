//! The ports on which a node serves clients, from its start to its shutdown.

use std::{
    collections::BTreeMap,
    error::Error,
    fmt,
    net::SocketAddr,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{sync::SetOnce, time::sleep};
use tokio_util::sync::CancellationToken;

use super::pressure::Pressure;
use crate::{
    error::{ConfigError, StartError},
    failure::Result,
    members::Members,
    net::{
        self, Acceptor, Certificates, Connection, ListenerSet, connection,
        pool::{Admitted, Pool, PoolEvent},
    },
    platform::{Platform, Startup},
    tasks::Tasks,
};

/// Long enough for a call that has just begun to end its retries.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether `/readyz` passes.
pub(super) type IsReady = Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

/// Binds a node's ports, and runs their servers.
///
/// The servers start before the data is loaded, so that they can tell clients why they have to wait. In a shutdown,
/// they are drained in the order in which they were added: after the node has handed over its leadership, and before
/// its groups stop.
pub struct Ports<R> {
    platform: Arc<dyn Platform>,
    certificates: Option<Certificates>,
    /// Is added to the ports that are bound from now on.
    pub(super) offset: u16,
    bound: Arc<Mutex<Bound>>,
    pub(super) members: Members,
    pub(super) startup: Startup,
    /// Set after `replica`, once clients may be served.
    pub(super) loaded: Arc<SetOnce<IsReady>>,
    /// The limit of each port with a pool. It also raises the limit of open files.
    pub(super) max_connections: Arc<dyn Fn() -> usize + Send + Sync>,
    pub(super) pressure: Pressure,
    replica: Arc<OnceLock<R>>,
    pub(super) servers: Vec<Frontend>,
}

/// The configured and the actual address of each listener, by flag.
#[derive(Clone, Debug, Default)]
pub(super) struct Bound(BTreeMap<&'static str, (String, SocketAddr)>);

impl Bound {
    /// On a node with this `peer` address.
    pub(super) fn advertised(&self, peer: &str) -> BTreeMap<String, String> {
        let address =
            |(configured, local): &(String, SocketAddr)| net::advertised(Some(configured), *local, peer);
        self.0.iter().map(|(&flag, listener)| (flag.into(), address(listener))).collect()
    }
}

/// A running server.
#[derive(Debug)]
pub(super) struct Frontend {
    pub(super) name: &'static str,
    pub(super) drain: Duration,
    pub(super) tasks: Tasks,
}

/// The listeners of one protocol: plaintext, TLS, both or neither.
#[derive(Debug)]
#[non_exhaustive]
pub struct Port {
    /// Accepts from all of them.
    pub listeners: ListenerSet,
    /// The address of the plaintext listener.
    pub plain: Option<SocketAddr>,
    /// The address of the TLS listener.
    pub tls: Option<SocketAddr>,
}

/// Tells a server when it may serve clients, and when it must stop. Clones share their state.
#[derive(Clone)]
pub struct Clients<R> {
    startup: Startup,
    loaded: Arc<SetOnce<IsReady>>,
    replica: Arc<OnceLock<R>>,
    members: Members,
    drain: CancellationToken,
}

impl Ports<()> {
    pub(super) fn new(
        platform: Arc<dyn Platform>,
        certificates: Option<Certificates>,
        max_connections: impl Fn() -> usize + Send + Sync + 'static,
    ) -> Self {
        Self {
            platform,
            certificates,
            offset: 0,
            bound: Arc::default(),
            members: Members::default(),
            startup: Startup::default(),
            loaded: Arc::default(),
            max_connections: Arc::new(max_connections),
            pressure: Pressure::default(),
            replica: Arc::new(().into()),
            servers: Vec::new(),
        }
    }

    pub(super) fn bound(&self) -> Bound {
        self.bound.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Lets `listen` add servers that receive this `replica`.
    pub(super) fn with_replica<R>(
        &mut self,
        replica: Arc<OnceLock<R>>,
        listen: impl FnOnce(&mut Ports<R>) -> Result<()>,
    ) -> Result<()> {
        let mut typed = Ports {
            platform: self.platform.clone(),
            certificates: self.certificates.clone(),
            offset: self.offset,
            bound: self.bound.clone(),
            members: self.members.clone(),
            startup: self.startup.clone(),
            loaded: self.loaded.clone(),
            max_connections: self.max_connections.clone(),
            pressure: self.pressure.clone(),
            replica,
            servers: Vec::new(),
        };
        let listening = listen(&mut typed);
        self.servers.append(&mut typed.servers);
        listening
    }
}

impl<R> Ports<R> {
    /// The node's certificates, for an [`Acceptor`]. The node renews them, and raises their alarms.
    pub const fn certificates(&self) -> Option<&Certificates> {
        self.certificates.as_ref()
    }

    /// Binds a plaintext listener. An error names `flag`. In `demo`, each further node adds 1 to the port.
    pub fn bind(&self, flag: &'static str, address: &str) -> Result<Port> {
        self.bind_with_tls((flag, Some(&address.to_owned())), (flag, None), None)
    }

    /// Binds the addresses that are given. Each comes with the flag that an error names. A TLS address needs an
    /// `acceptor`.
    pub fn bind_with_tls(
        &self,
        plain: (&'static str, Option<&String>),
        tls: (&'static str, Option<&String>),
        acceptor: Option<Acceptor>,
    ) -> Result<Port> {
        if tls.1.is_some() && acceptor.is_none() {
            return Err(ConfigError::Requires(tls.0, "--tls-cert and --tls-key").into());
        }
        let mut listeners = ListenerSet::default();
        let mut bind = |(flag, address): (_, Option<&String>), acceptor| {
            let Some(address) = address else { return Ok(None) };
            let address = shifted(address, self.offset);
            let bound = self.platform.listen(&address, acceptor);
            let (listener, local) =
                bound.map_err(|error| StartError::Listen(flag, address.clone(), error))?;
            listeners.push(listener);
            self.bound.lock().unwrap_or_else(PoisonError::into_inner).0.insert(flag, (address, local));
            Ok::<_, StartError>(Some(local))
        };
        let plain = bind(plain, None)?;
        let tls = bind(tls, acceptor)?;
        Ok(Port { listeners, plain, tls })
    }

    /// Spawns a server of the protocol `name` that accepts by itself. It is dropped if it has not returned
    /// `drain` after it was told to [stop](Clients::draining). If it ends before that, the node fails.
    pub fn serve<F>(&mut self, name: &'static str, drain: Duration, server: impl FnOnce(Clients<R>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let tasks = Tasks::default();
        let startup = self.startup.clone();
        let replica = Arc::clone(&self.replica);
        tasks.spawn(server(Clients {
            startup,
            loaded: self.loaded.clone(),
            replica,
            members: self.members.clone(),
            drain: tasks.drain_token(),
        }));
        self.servers.push(Frontend { name, drain, tasks });
    }
}

impl<R: Clone + Send + Sync + 'static> Ports<R> {
    /// Serves the protocol `name`: runs `handle` in a task for each connection of `port`, once the node has
    /// been [ready](Clients::ready). An error closes the connection, and is logged at the level `DEBUG`.
    ///
    /// In a shutdown, `handle` has 12 s to return after [`Connection::draining`].
    pub fn accept<H, F>(&mut self, name: &'static str, port: Port, handle: H)
    where
        H: Fn(R, Connection) -> F + Send + Sync + 'static,
        F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let max_connections = (self.max_connections)();
        let pool = Pool { name, listeners: port.listeners, max_connections, drain: DRAIN_TIMEOUT };
        let pressure = self.pressure.clone();
        self.serve(name, DRAIN_TIMEOUT, async move |clients| {
            let shared = Arc::new((handle, SetOnce::new()));
            let serve = |admitted: Admitted| {
                let shared = Arc::clone(&shared);
                let clients = clients.clone();
                let peer = admitted.peer;
                async move {
                    let (handle, replica) = &*shared;
                    // A client that is refused soon tries another node.
                    let ready = async {
                        tokio::select! {
                            biased;
                            replica = replica.wait() => Some(R::clone(replica)),
                            () = clients.startup.grace_ended() => clients.if_ready().await,
                        }
                    };
                    if let Err(error) = connection::serve(admitted, ready, handle).await {
                        tracing::debug!(%error, %peer, "a connection for {name} has failed");
                    }
                }
            };
            let notify = |event| {
                if event == PoolEvent::Evicted {
                    pressure.record_eviction(name, max_connections);
                }
            };
            let ready = clients.ready().map(|replica| replica.map(|replica| shared.1.set(replica).is_ok()));
            tokio::join!(ready, pool.run(clients.draining(), notify, serve));
        });
    }
}

/// Port 0 stays, and an invalid address is left for the error.
fn shifted(address: &str, offset: u16) -> String {
    let shift = |(host, port): (&str, &str)| {
        let port = port.parse::<u16>().ok().filter(|port| *port > 0)?;
        Some(format!("{host}:{}", u32::from(port) + u32::from(offset)))
    };
    address.rsplit_once(':').and_then(shift).unwrap_or_else(|| address.into())
}

impl<R: Clone> Clients<R> {
    /// The cluster's members, with their addresses for clients.
    pub const fn members(&self) -> &Members {
        &self.members
    }

    /// What the node is doing until it has [`loaded`](Self::loaded).
    pub const fn startup(&self) -> &Startup {
        &self.startup
    }

    /// Waits until the node may serve clients, which needs no other node. Requests wait or fail until it has
    /// caught up. `None` if it is shut down before that. Cancel safe.
    pub async fn loaded(&self) -> Option<R> {
        self.drain.run_until_cancelled(self.loaded.wait()).await?;
        self.replica.get().cloned()
    }

    /// Like [`loaded`](Self::loaded), and also waits until `/readyz` passes: the node has a leader, and has
    /// caught up.
    pub async fn ready(&self) -> Option<R> {
        let ready = async {
            self.loaded.wait().await;
            while self.if_ready().await.is_none() {
                sleep(POLL_INTERVAL).await;
            }
        };
        self.drain.run_until_cancelled(ready).await?;
        self.replica.get().cloned()
    }

    async fn if_ready(&self) -> Option<R> {
        self.loaded.get()?().await.then(|| self.replica.get().cloned())?
    }

    /// Waits until the server must accept nothing new, answer what it has received, and return. Cancel safe.
    pub async fn draining(&self) {
        self.drain.cancelled().await;
    }
}

impl<R> fmt::Debug for Ports<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Ports").field(&self.servers).finish()
    }
}

impl<R> fmt::Debug for Clients<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clients").field("is_loaded", &self.loaded.initialized()).finish_non_exhaustive()
    }
}
