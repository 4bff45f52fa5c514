//! The operating system as a [`Platform`].

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    path::Path,
    time::{Duration, SystemTime},
};

use futures_util::future::BoxFuture;
use paxos::{
    SnapshotError, SnapshotStore, Storage, StorageError, Transport,
    internal::directory::{self, DiskSpace},
    plugins::{Plugins, TransportPlugin},
    storage::Owner,
    transport::TransportError,
};
use paxos_backends::Backend;
use paxos_transports::tcp::{Security, Stream, Tcp, TcpConfig};
use tokio::{
    net::{TcpListener, TcpStream},
    task::{JoinHandle, spawn_blocking},
};

use super::{
    interface::{Answer, Platform, Run},
    snapshots,
    startup::Startup,
    transport,
};
use crate::net::{Acceptor, Duplex, Listener, Listeners};

/// The operating system, with a program's plug-ins.
#[derive(Debug, Default)]
pub struct System(pub Plugins);

impl System {
    fn transport(&self) -> Option<&'static TransportPlugin> {
        self.0.of().next()
    }
}

impl Platform for System {
    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    fn offload(&self, job: Box<dyn FnOnce() + Send>) -> JoinHandle<()> {
        spawn_blocking(job)
    }

    fn disk_space(&self, directory: &Path) -> Option<DiskSpace> {
        directory::disk_space(directory)
    }

    fn has_log(&self, parent: &Path) -> Option<bool> {
        Some(match directory::plugin_in(parent).ok()? {
            Some(plugin) => directory::has_data(&directory::of_plugin(parent, &plugin)),
            None => parent.join("identity").exists(),
        })
    }

    fn open_log(
        &self,
        backend: Backend,
        directory: &Path,
        owner: Owner,
    ) -> Result<Box<dyn Storage>, StorageError> {
        paxos_backends::open(backend, directory, owner)
    }

    fn open_snapshots(
        &self,
        directory: &Path,
        keep: usize,
        startup: Startup,
    ) -> Result<Box<dyn SnapshotStore>, SnapshotError> {
        snapshots::open(self.0, directory, keep, startup)
    }

    fn listen(&self, address: &str, tls: Option<Acceptor>) -> io::Result<(Box<dyn Listener>, SocketAddr)> {
        let listener = std::net::TcpListener::bind(address)?;
        // Many clients connect at once after a restart or failover. The kernel caps the backlog at
        // `net.core.somaxconn`.
        let _ = rustix::net::listen(&listener, i32::MAX);
        listener.set_nonblocking(true)?;
        let local = listener.local_addr()?;
        Ok((Box::new(Listeners::single(TcpListener::from_std(listener)?, tls)), local))
    }

    fn resolve(&self, address: &str) -> Option<SocketAddr> {
        address.to_socket_addrs().ok()?.next()
    }

    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(async move {
            let socket = TcpStream::connect(address).await?;
            let _ = socket.set_nodelay(true);
            Ok(Box::new(Stream::from(socket)) as _)
        })
    }

    fn bind_peers(
        &self,
        owner: Owner,
        config: TcpConfig,
        security: Security,
    ) -> Result<Box<dyn Transport>, TransportError> {
        match self.transport() {
            Some(plugin) => transport::bind(plugin, owner, config),
            None => Ok(Box::new(Tcp::bind_with(config, security)?)),
        }
    }

    fn is_listening<'a>(&'a self, address: &'a str, timeout: Duration) -> BoxFuture<'a, bool> {
        if let Some(plugin) = self.transport() {
            return Box::pin(transport::is_listening(plugin, address, timeout));
        }
        Box::pin(async move {
            matches!(tokio::time::timeout(timeout, TcpStream::connect(address)).await, Ok(Ok(_)))
        })
    }

    fn who_is_at<'a>(
        &'a self,
        security: &'a Security,
        address: &'a str,
        timeout: Duration,
    ) -> BoxFuture<'a, io::Result<Answer>> {
        if let Some(plugin) = self.transport() {
            return Box::pin(transport::who_is_at(plugin, address, timeout));
        }
        Box::pin(async move {
            let answer = security.who_is_at(address, timeout).await?;
            Ok(Answer { introduction: answer.introduction, run: Some(Run::Tcp(answer.run)) })
        })
    }
}
