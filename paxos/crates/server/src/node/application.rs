//! What a server needs from the code that owns its state.

use std::sync::Arc;

use async_trait::async_trait;

use super::{
    layout::Layout,
    ports::Ports,
    running::Running,
    stages::{Opening, Starting},
};
use crate::{
    admin::Protocol,
    backup::{BackupFormat, NoBackups},
    config::Exposure,
    failure::Result,
};

/// The state machines of one node, before they run. A node calls the methods in the order in which they are listed.
///
/// The server does everything else: it finds the cluster, opens the log and the snapshots, restores, archives, places
/// shards, changes members, answers probes, and shuts down in order. For a witness, it calls nothing after
/// [`check`](Self::check).
///
/// `examples/application.rs` is a complete program.
#[async_trait]
pub trait Application: Send + 'static {
    /// What routes, tasks, listeners and the embedding program receive.
    type Replica: Clone + Send + Sync + 'static;

    /// The groups and the files.
    fn layout(&self) -> Layout;

    /// The format of backups. By default there is none, so `backup` and `archive verify` fail.
    fn backups(&self) -> Arc<dyn BackupFormat> {
        Arc::new(NoBackups)
    }

    /// The protocol over which the cluster is administered. The default is HTTP, with the
    /// [`password`](crate::Config::password).
    fn protocol(&self) -> Option<Arc<dyn Protocol>> {
        None
    }

    /// Validates the application's settings, without opening a port or changing a file. Returns warnings about
    /// those that have no effect.
    fn check(&self) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// The ports that [`listen`](Self::listen) will bind, for the checks of the settings and the renewal of certificates.
    fn exposure(&self) -> Exposure {
        Exposure::default()
    }

    /// Binds the ports for clients.
    fn listen(&mut self, _ports: &mut Ports<Self::Replica>) -> Result<()> {
        Ok(())
    }

    /// Where other nodes reach this one with the [`protocol`](Self::protocol), given its advertised peer address.
    fn endpoint(&self, _peer: &str) -> Option<String> {
        None
    }

    /// Opens the state, and [restores](Opening::restore) it if that is due. It may block.
    fn open(&mut self, opening: &mut Opening<'_>) -> Result<()>;

    /// Changes the library's settings, which the server has derived from the [`Config`](crate::Config).
    fn tune(&self, _config: &mut paxos::node::Config) {}

    /// Starts the groups. It must not wait for a leader.
    async fn start(self: Box<Self>, starting: &Starting) -> Result<(Self::Replica, Arc<dyn Running>)>;
}
