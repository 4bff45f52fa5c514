//! The first start of a node with `--discover`, and the subcommand that permits a bootstrap.
//!
//! While it waits, the node opens its peer port under a provisional cluster id, so that the others can count it.
//! A permit arrives on that port too, and so needs the same credentials as a node.

use std::{collections::BTreeMap, fs, io, path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use paxos::{
    ClusterId, Identity, NodeId, StorageId, Transport,
    storage::Owner,
    transport::{Deliver, Inbox, InboxClosed, Incoming, Peer},
    wire::Outgoing,
};
use paxos_transports::{
    TcpConfig,
    internal::{Keyed as _, PeerPassword},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    bootstrap,
    census::{Census, Decision},
    discovery,
    setup::Setup,
};
use crate::{
    config::MAX_INITIAL_MEMBERS,
    error::{PeerError, StartError},
    introduction::{Candidate, Introduction},
    manifest::Manifest,
    platform::{Prober, Startup},
    program::Program,
    restore::Record,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A permit ends soon after the command that repeats it.
const PERMIT_LIFETIME: Duration = Duration::from_secs(10);
const TOKEN_FILE: &str = "bootstrap-token";
/// The sender of permits.
const OPERATOR: NodeId = NodeId(u64::MAX);

/// Where the nodes of one cluster look for each other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rendezvous<'a> {
    pub(crate) program: Program,
    pub(crate) prober: &'a Prober,
    pub(crate) name: &'a str,
    pub(crate) seeds: &'a [String],
}

impl Rendezvous<'_> {
    /// Also describes an address that has not given a usable answer.
    async fn census(self) -> (Census, String) {
        let mut census = Census::default();
        let mut problem = None;
        for (address, answer) in discovery::survey(self.program, self.prober, self.seeds).await {
            match answer {
                Ok(answer) if answer.1.name.as_deref() == Some(self.name) => census.answers.push(answer),
                Ok(_) => problem = Some(format!(" ({address} has another --cluster-id)")),
                Err(PeerError::Io(error))
                    if error.kind() == io::ErrorKind::TimedOut
                        && self.prober.platform.is_listening(&address, POLL_INTERVAL).await =>
                {
                    census.silent = Some(format!("{address}, which is starting"));
                }
                Err(PeerError::Io(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
                    census.silent = Some(format!("{address}, which cannot be used ({error})"));
                    problem = Some(format!(" ({address}: {error})"));
                }
                Err(error) => problem = problem.or(Some(format!(" ({address}: {error})"))),
            }
        }
        (census, problem.unwrap_or_default())
    }

    fn identity(self, node: NodeId) -> Identity {
        Identity {
            cluster: ClusterId::from_name(&format!("waiting {} {}", self.program, self.name)),
            node,
            storage: StorageId(1),
        }
    }

    async fn listen(
        self,
        node: NodeId,
        tcp: TcpConfig,
        permits: Arc<Permits>,
    ) -> Result<Box<dyn Transport>, StartError> {
        let identity @ Identity { cluster, .. } = self.identity(node);
        let transport = self
            .prober
            .platform
            .bind_peers(Owner { cluster, node }, tcp, self.prober.security.clone())
            .map_err(StartError::Transport)?;
        transport.start(Inbox::new(identity, permits)).await.map_err(StartError::Transport)?;
        Ok(transport)
    }

    /// Permits the nodes 1 to `count` to bootstrap, until a cluster exists. Returns whether a permit was needed.
    pub(crate) async fn permit(self, count: u8, mut on_wait: impl FnMut(String)) -> Result<bool, StartError> {
        let permit = Outgoing::encode_peer_message(self.identity(OPERATOR), vec![count].into())
            .expect("a byte fits a frame");
        let transport = self.listen(OPERATOR, TcpConfig::new("127.0.0.1:0"), Arc::default()).await?;
        let mut is_sent = false;
        loop {
            let (census, problem) = self.census().await;
            if census.running().next().is_some() {
                transport.close().await;
                return Ok(is_sent);
            }
            match census.initial_members(count) {
                Ok(members) => {
                    let first =
                        members.into_values().take(1).map(|it| Peer { node: NodeId(1), address: it.address });
                    transport.set_peers(&first.collect::<Vec<_>>());
                    is_sent |= transport.send(NodeId(1), &permit).is_ok();
                    let is_refused =
                        self.prober.security.keyring().peer(NodeId(1)) == Some(PeerPassword::Unknown);
                    let note = if is_refused { ", but this command lacks its password" } else { "" };
                    on_wait(format!("node 1 to bootstrap the cluster{note}"));
                }
                Err(why) => on_wait(why + &problem),
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The latest permit: when it arrived, and the number of initial members.
#[derive(Debug, Default)]
struct Permits(watch::Sender<Option<(Instant, u8)>>);

#[async_trait]
impl Deliver for Permits {
    async fn deliver(&self, incoming: Incoming) -> Result<(), InboxClosed> {
        let Incoming::Frames(frames) = incoming else { return Ok(()) };
        for frame in frames.iter().filter(|frame| frame.prefix().from == OPERATOR) {
            if let Ok(&[count @ 1..=MAX_INITIAL_MEMBERS]) = frame.peer_message().as_deref() {
                self.0.send_replace(Some((Instant::now(), count)));
            }
        }
        Ok(())
    }
}

/// Waits until the node has a cluster, and stores its manifest before any other node can learn of it.
pub(super) async fn new_manifest(setup: &Setup, startup: &Startup) -> Result<Manifest, StartError> {
    let Setup { program, config, prober, .. } = setup;
    let name = config.cluster_name.as_deref().unwrap_or_default();
    let seeds = &config.automatic.discover;
    let rendezvous = Rendezvous { program: *program, prober, name, seeds };
    let base = Manifest { join: seeds.clone(), ..bootstrap::initial_member(setup, &BTreeMap::new()) };
    let token =
        if config.storage.is_durable() { disk_token(&config.data_dir) } else { Ok(fastrand::u64(..)) };
    let token = token.map_err(|error| StartError::DirectoryIo("write to", config.data_dir.clone(), error))?;
    let own = Introduction {
        namespace: program.namespace.into(),
        groups: base.groups,
        name: base.name.clone(),
        waiting: Some(Candidate { address: base.peer.clone(), token }),
        ..Introduction::default()
    };
    let tcp = TcpConfig {
        introduction: own.encode(),
        ..TcpConfig::new(base.listen.as_ref().unwrap_or(&base.peer))
    };
    let permits = Arc::new(Permits::default());
    let mut logged = String::new();
    let transport = rendezvous.listen(NodeId(config.id), tcp, Arc::clone(&permits)).await?;
    let manifest = loop {
        let (mut census, problem) = rendezvous.census().await;
        census.answers.push((base.owner(), own.clone()));
        let permit =
            permits.0.borrow().filter(|(at, _)| at.elapsed() < PERMIT_LIFETIME).map(|(_, count)| count);
        match census.decide(config.id, token, config.automatic.bootstrap_expect.or(permit)) {
            Decision::Bootstrap(initial) => break new_cluster(setup, with_members(base, &initial)).await,
            Decision::Follow(cluster, found) => {
                let backup = found.backup.clone().map(Record::catching_up);
                break Ok(Manifest {
                    cluster,
                    groups: found.groups,
                    backup,
                    ..with_members(base, &found.initial).sharded_if(found.is_sharded)
                });
            }
            Decision::Join(cluster, found) => {
                break found
                    .check_groups(setup.groups)
                    .map(|()| Manifest { cluster, groups: found.groups, ..base })
                    .map_err(Into::into);
            }
            Decision::Wait(why) => {
                let activity = format!("empty, and waiting for {why}{problem}");
                if activity != logged {
                    tracing::warn!("this node is {activity}");
                    startup.begin(&activity, 0);
                    logged = activity;
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    };
    transport.close().await;
    let manifest = manifest?;
    setup.save(&manifest)?;
    let _ = fs::remove_file(config.data_dir.join(TOKEN_FILE));
    Ok(manifest)
}

fn with_members(base: Manifest, initial: &BTreeMap<u64, Candidate>) -> Manifest {
    let (members, tokens) = initial.iter().map(|(id, it)| ((*id, it.address.clone()), it.token)).unzip();
    Manifest { members, tokens, ..base }
}

async fn new_cluster(setup: &Setup, mut manifest: Manifest) -> Result<Manifest, StartError> {
    manifest.cluster = ClusterId(fastrand::u64(1..));
    if let Some(file) = &setup.source {
        let backup = setup.plan_restore(file).await?;
        manifest = Manifest { groups: backup.groups, ..manifest.sharded_if(setup.is_sharded) };
        manifest.backup = Some(Record::loading(backup.id, manifest.members.len()));
    }
    tracing::warn!(nodes = manifest.members.len(), "bootstrapping a new cluster, because no node has data");
    Ok(manifest)
}

/// A node that restarts after it was counted must still become an initial member.
fn disk_token(directory: &Path) -> io::Result<u64> {
    let path = directory.join(TOKEN_FILE);
    if let Some(token) = fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()) {
        return Ok(token);
    }
    let token = fastrand::u64(..);
    paxos::internal::directory::create(directory)?;
    // It needs no checksum: any number is valid, and another one only makes the node join like a new one.
    paxos::internal::directory::replace_file(&path, token.to_string().as_bytes()).map(|()| token)
}
