//! Everything that a program has said about a node, and the checks of its settings.

use axum::Router;
use futures_util::future::BoxFuture;
use paxos::{Group, metrics::Exposition};
use paxos_transports::internal::Keyed as _;

use super::{
    application::Application,
    directory::inspect,
    layout::{Kind, Layout},
    ports::Ports,
};
use crate::{
    cluster::{Setup, check_data_directory, peer_port},
    config::{Config, Review, require_tcp},
    error::{ConfigError, MAX_GROUPS},
    failure::{Failure, Result},
    last_start::LastStart,
    manifest::{Manifest, is_first_start},
    net::PeerTls,
    platform::Prober,
    program::Program,
};

pub(crate) type Routes<R> = Box<dyn FnOnce(R) -> Router + Send>;
pub(crate) type Listen<R> = Box<dyn FnOnce(&mut Ports<R>) -> Result<()> + Send>;
pub(crate) type Task<R> = Box<dyn FnOnce(R, Group) -> BoxFuture<'static, ()> + Send>;
pub(crate) type Metrics<R> = Box<dyn Fn(&R, &mut Exposition) + Send + Sync>;

pub(crate) struct Definition<R> {
    pub(crate) program: Program,
    pub(crate) application: Box<dyn Application<Replica = R>>,
    pub(crate) extras: Extras<R>,
    pub(crate) is_witness: bool,
    /// Whether the program has flags that have not been applied, and may add listeners.
    pub(crate) is_incomplete: bool,
}

/// What runs around the state.
pub(crate) struct Extras<R> {
    pub(crate) routes: Vec<Routes<R>>,
    pub(crate) listeners: Vec<Listen<R>>,
    pub(crate) tasks: Vec<Task<R>>,
    pub(crate) metrics: Vec<Metrics<R>>,
}

impl<R> Default for Extras<R> {
    fn default() -> Self {
        Self { routes: Vec::new(), listeners: Vec::new(), tasks: Vec::new(), metrics: Vec::new() }
    }
}

impl<R> Extras<R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.routes.is_empty()
            && self.listeners.is_empty()
            && self.tasks.is_empty()
            && self.metrics.is_empty()
    }
}

impl Definition<()> {
    /// Validates the settings without opening a port or changing a file. Returns the warnings.
    pub(crate) fn check_settings(&self, config: &Config) -> Result<Vec<String>> {
        let program = self.program;
        let layout = self.application.layout();
        config.node.check(program)?;
        if layout.groups.is_some_and(|groups| !(1..=MAX_GROUPS).contains(&groups)) {
            return Err(ConfigError::Number("--groups", MAX_GROUPS.into()).into());
        }
        config.check_transport(program)?;
        let mut warnings = self.application.check()?;
        check_implied_tls(program, config)?;
        config.check(program, !self.extras.routes.is_empty())?;
        if layout.kind == Kind::ShardedService {
            self.check_sharded_service(config)?;
        }
        let application = self.application.exposure();
        // A witness presents its certificate when it calls other nodes.
        let may_use_certificate = self.is_witness
            || self.is_incomplete
            || !self.extras.listeners.is_empty()
            || (layout.kind == Kind::Application && application.is_empty());
        let review = Review { config, program, application, peer: peer_port(program, &config.node) };
        review.check_access()?;
        if !may_use_certificate {
            review.check_certificate_is_used()?;
        }
        warnings.extend(review.warnings());
        Ok(warnings)
    }

    /// Its nodes are clients of each other's shards.
    fn check_sharded_service(&self, config: &Config) -> Result<()> {
        require_tcp(self.program, "a sharded service")?;
        let why = match config.peer_tls() {
            _ if self.is_witness => "a sharded service has no witnesses; omit --witness",
            _ if config.platform.is_some() => "a sharded service runs only on the operating system",
            PeerTls::Prefer => {
                "a sharded service does not support --tls-peers prefer; restart all nodes at once with require"
            }
            _ => return Ok(()),
        };
        Err(Failure::usage(why))
    }

    /// Runs those checks of the data directory that write nothing and contact no other node.
    pub(crate) fn check_directory(&self, config: &Config) -> Result<()> {
        let layout = self.application.layout();
        let setup = self.setup(&layout, config)?;
        if !inspect(&setup, &layout)? {
            check_data_directory(&setup).map_err(|error| layout.explain(error))?;
        }
        Ok(())
    }

    pub(super) fn setup(&self, layout: &Layout, config: &Config) -> Result<Setup> {
        let program = self.program;
        let platform = config.platform(program);
        // A plug-in has its own security.
        let checks_peers = program.transport().is_none();
        let last_start = LastStart::load(config, checks_peers);
        let mut security = config.security(program)?;
        if checks_peers {
            security = security.with_keyring(last_start.keyring.clone());
        }
        Ok(Setup {
            program,
            config: config.node.clone(),
            groups: layout.groups,
            is_witness: self.is_witness,
            is_sharded: layout.is_sharded,
            prober: Prober { platform, security },
            last_start,
            source: config.source(),
            backups: self.application.backups(),
        })
    }
}

/// Fails if TLS would be required only by default, which would cut the node off from peers that speak plaintext.
fn check_implied_tls(program: Program, config: &Config) -> Result<()> {
    let root = &config.node.data_dir;
    let is_implied = config.tls_peers.is_none() && config.peer_tls() == PeerTls::Require;
    let has_run = || Manifest::path(program, root).exists() && !is_first_start(root);
    if is_implied && has_run() && LastStart::was_plaintext(root) {
        return Err(Failure::usage(
            "certificates turn on TLS between nodes, but this node has last run without it; set --tls-peers off to \
             keep plaintext, prefer to switch node by node, or require if the other nodes speak TLS",
        ));
    }
    Ok(())
}
