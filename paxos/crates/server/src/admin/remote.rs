//! Administration of a service from Rust.

use std::{io::Write, path::Path, sync::Arc, time::Duration};

use axum::{body::Body, http::Method};
use paxos::{ClusterId, GroupId, NodeId, internal::tasks::spawn_blocking, service::Handle, typed::Service};
use paxos_transports::{
    client,
    internal::{Key, Keyring},
};

use super::{
    client::{Client, exit_status},
    failover::{Effect, with_failover},
    http::Http,
    membership::Goal,
    outcome::Outcome,
    placement_report::NodePlacement,
    poison::PoisonReport,
    protocol::Protocol as _,
    report::{MemberReport, Report},
    request::Action,
    skipping,
};
use crate::{
    backup::{file::BackupHeader, rescue::rescue_advice, stream},
    failure::Failure,
    net::{Certificates, Secret},
    program::Program,
    shards::{Dialer, GROUP, HOME, Shards},
    terminal::NewFile,
};

type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// Which state a backup may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Take {
    /// Only one with every acknowledged command.
    Served,
    /// Whichever the endpoints have.
    AsItIs,
}

/// Administers a cluster, as the subcommands of the same names do. It connects for each request, and fails over
/// between its endpoints. Every change is idempotent: after an error, repeat it.
///
/// In a sharded service, members and leaders are those of the group that holds the placement map.
#[derive(Clone, Debug)]
#[must_use]
pub struct Admin {
    pub(crate) http: Http,
    endpoints: Vec<String>,
    timeout: Duration,
    force: bool,
}

impl Admin {
    /// A client of the program `name`. `endpoints` are the `--http` or `--tls-http` addresses of some nodes.
    pub fn new(name: &'static str, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let http = Http::new(Program::new(name), None, None);
        Self::over(http, endpoints.into_iter().map(Into::into).collect())
    }

    pub(crate) const fn over(http: Http, endpoints: Vec<String>) -> Self {
        Self { http, endpoints, timeout: Duration::from_secs(20), force: false }
    }

    /// Logs in with the administrator's password.
    pub fn with_password(mut self, password: Secret) -> Self {
        self.http.password = Some(password);
        self
    }

    /// Uses TLS for every endpoint that does not start with `http://`.
    pub fn with_tls(mut self, certificates: Certificates) -> Self {
        self.http.certificates = Some(certificates);
        self
    }

    /// Sets the timeout of each request. The default is 20 s.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Skips the safety checks of membership changes and of [`skip`](Self::skip), as `--force` does.
    pub fn with_force(self) -> Self {
        Self { force: true, ..self }
    }

    /// The report of each endpoint, and of each other member that they know.
    pub async fn status(&self) -> Vec<(String, Result<Report>)> {
        let answers = self.client().ask_cluster().await.into_iter();
        answers.map(|(endpoint, answer)| (endpoint, answer.map_err(Failure::error))).collect()
    }

    /// The current members.
    pub async fn members(&self) -> Result<Vec<MemberReport>> {
        Ok(self.in_first_group(Action::Members).await?.members)
    }

    /// The id of the leader.
    pub async fn leader(&self) -> Result<u64> {
        self.in_first_group(Action::Leader).await?.leader.ok_or_else(|| Failure::error("no leader is known"))
    }

    /// Makes `node` the leader.
    pub async fn transfer_leadership(&self, node: u64) -> Result {
        self.in_first_group(Action::Transfer { to: NodeId(node) }).await.map(drop)
    }

    /// Adds a node with this peer address as a learner.
    pub async fn add(&self, node: u64, address: &str) -> Result {
        self.change(node, Goal::Added(address.into())).await
    }

    /// Makes a learner a voter, once it has caught up `within` this time.
    pub async fn promote(&self, node: u64, within: Duration) -> Result {
        first(self.client().change_within(node, Goal::Voter, within).await?).map(drop)
    }

    /// Makes a voter a learner.
    pub async fn demote(&self, node: u64) -> Result {
        self.change(node, Goal::Learner).await
    }

    /// Removes a node, which can then be shut down.
    pub async fn remove(&self, node: u64) -> Result {
        self.change(node, Goal::Removed).await
    }

    /// Moves a node's shards to the other nodes and then removes it, `within` this time. The node may be down.
    pub async fn drain(&self, node: u64, within: Duration) -> Result {
        self.client().set_draining(node, true).await?;
        self.client().drain(|it| it == node, within).await.map(drop)
    }

    /// Takes the leaders off a node, and suspends its replacement for `duration`. Zero ends that. Returns the
    /// endpoints of the members that could not be reached.
    pub async fn maintain(&self, node: u64, duration: Duration) -> Result<Vec<String>> {
        self.client().maintain(node, duration).await.map(|caveats| caveats.unreachable)
    }

    /// Adds `new`, and swaps it with `old` once it has caught up `within` this time.
    pub async fn replace(&self, old: u64, new: u64, address: &str, within: Duration) -> Result {
        first(self.client().replace(old, new, address, within).await?).map(drop)
    }

    /// Removes all members with an id above `last`. Each removal may wait `within` this time for other nodes.
    pub async fn shrink(&self, last: u64, within: Duration) -> Result {
        self.client().shrink(last, within).await.map(drop)
    }

    /// Changes the peer address of a node that has been restarted there.
    pub async fn update(&self, node: u64, address: &str) -> Result {
        self.change(node, Goal::Moved(address.into())).await
    }

    /// Sets a node's priority for leadership.
    pub async fn set_priority(&self, node: u64, priority: u8) -> Result {
        self.change(node, Goal::Priority(priority)).await
    }

    /// Takes a snapshot and trims the log at every endpoint.
    pub async fn snapshot(&self) -> Result {
        for (_, node) in self.client().each_node() {
            first(node.execute(Action::Snapshot).await?)?;
        }
        Ok(())
    }

    /// The poison command that each endpoint is stuck at, if any.
    pub async fn poison(&self) -> Vec<(String, Result<Option<PoisonReport>>)> {
        let reports = skipping::survey(&self.client()).await.into_iter();
        reports.map(|((endpoint, _), reports)| (endpoint, reports.map(|mut it| it.pop()))).collect()
    }

    /// Skips the poison command in `slot`, which `id` selects if there are several suspects. Returns the
    /// endpoints whose nodes have halted, and need a restart.
    pub async fn skip(&self, slot: u64, id: Option<&str>) -> Result<Vec<String>> {
        let (outcomes, halted) = skipping::skip(&self.client(), slot, id.map(Into::into)).await?;
        first(outcomes).map(|_| halted)
    }

    /// Saves a backup that includes every acknowledged command. `file` is replaced once the backup is complete,
    /// verified and durable.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<BackupHeader> {
        self.save(file.as_ref(), Take::Served).await
    }

    /// Like [`backup`](Self::backup), but takes the state of the first endpoint that has one, even if it does not serve.
    /// The header's caveats then say what the backup may lack.
    pub async fn rescue(&self, file: impl AsRef<Path>) -> Result<BackupHeader> {
        self.save(file.as_ref(), Take::AsItIs).await
    }

    async fn save(&self, file: &Path, take: Take) -> Result<BackupHeader> {
        let (file, writer) = NewFile::create(file)?;
        let header = self.download(take, writer).await?;
        spawn_blocking(|| file.finish()).await.map_err(Failure::error)??;
        Ok(header)
    }

    /// A handle of the service, which connects to the nodes' peer ports. It uses TLS if the
    /// [certificates](Self::with_tls) include one to present.
    pub async fn connect<S: Service>(&self) -> Result<Handle<S>> {
        let report = self.any_status().await?;
        if report.placement.is_some() {
            return Err(Failure::usage("the service is sharded; use `Admin::connect_shards`"));
        }
        let advice = match &self.http.certificates {
            Some(own) if !own.can_serve() => {
                "if the nodes use TLS, this command needs --tls-cert and --tls-key; "
            }
            _ => "",
        };
        let connected = client::connect(self.dialer(&report).group(GROUP)?).await;
        connected.map_err(|error| Failure::error(format!("{advice}{error}")))
    }

    /// Like [`connect`](Self::connect), for a [sharded](crate::Server::sharded) service.
    pub async fn connect_shards<S: Service>(&self) -> Result<Shards<S>> {
        let report = self.any_status().await?;
        let count = shard_count(&report).ok_or_else(|| Failure::usage("the service is not sharded"))?;
        self.dialer(&report).shards(count).map(|configs| Shards::new(configs, None))
    }

    fn dialer(&self, report: &Report) -> Dialer<'_> {
        let members = report.groups.iter().take(1).flat_map(|group| &group.members);
        Dialer {
            cluster: ClusterId::from_name(&report.cluster_id),
            seeds: members.map(|member| member.address.clone()).collect(),
            tls: self.http.certificates.as_ref().filter(|own| own.can_serve()).map(|own| (own, None)),
            // A client of `Admin` has sent its password to these nodes already, so it also accepts one without any.
            keyring: self.http.password.as_ref().map_or_else(Keyring::default, |password| {
                Keyring::new(Key::from_password(&password.0), [Key::NONE])
            }),
        }
    }

    /// The status of the first endpoint that answers.
    pub(crate) async fn any_status(&self) -> Result<Report> {
        let ask = |endpoint, _, timeout| self.http.status(endpoint, timeout);
        with_failover(&self.http, &self.client().endpoints, self.timeout, Effect::Idempotent, ask).await
    }

    /// Returns the first header, with the caveats of all parts.
    pub(crate) async fn download(&self, take: Take, to: impl Write + Send + 'static) -> Result<BackupHeader> {
        let Some(count) = shard_count(&self.any_status().await.map_err(|it| self.no_backup(&it))?) else {
            return Ok(self.download_part(take, &self.client().endpoints, None, to).await?.0);
        };
        let (mut whole, mut to) = self.download_shard(take, GROUP, to).await?;
        for group in 2..=count {
            let (part, rest) = self.download_shard(take, GroupId(group.into()), to).await?;
            whole = whole.merge(part);
            to = rest;
        }
        Ok(whole)
    }

    /// Asks for the placement again, because shards move during a long backup.
    async fn download_shard<W: Write + Send + 'static>(
        &self,
        take: Take,
        group: GroupId,
        to: W,
    ) -> Result<(BackupHeader, W)> {
        let known = self.client().endpoints;
        if take == Take::AsItIs
            && let Ok(body) = self.begin_backup(take, &known, Some(group)).await
        {
            return stream::receive(body, to).await.map_err(Failure::error);
        }
        let placement = self.any_status().await?.placement.unwrap_or_default();
        let voters = placement.groups.iter().filter(|it| it.group == group.0).flat_map(|it| &it.voters);
        let nodes = voters.filter_map(|voter| placement.nodes.iter().find(|node| node.id == *voter));
        let endpoint =
            |node: &NodePlacement| Some(self.http.with_address(known.first()?, node.endpoint.as_ref()?));
        let endpoints: Vec<_> = nodes.filter_map(endpoint).chain(known.iter().cloned()).collect();
        self.download_part(Take::Served, &endpoints, Some(group), to).await
    }

    async fn download_part<W: Write + Send + 'static>(
        &self,
        take: Take,
        endpoints: &[String],
        shard: Option<GroupId>,
        to: W,
    ) -> Result<(BackupHeader, W)> {
        let body = self.begin_backup(take, endpoints, shard).await.map_err(|it| self.no_backup(&it))?;
        stream::receive(body, to).await.map_err(Failure::error)
    }

    async fn begin_backup(&self, take: Take, endpoints: &[String], shard: Option<GroupId>) -> Result<Body> {
        let path = self.http.group_path(if take == Take::Served { "backup" } else { "rescue" }, shard);
        let begin =
            |endpoint, _, timeout| self.http.open(Method::POST, endpoint, &path, String::new(), timeout);
        with_failover(&self.http, endpoints, self.timeout, Effect::Idempotent, begin).await
    }

    fn no_backup(&self, cause: &Failure) -> Failure {
        let advice = rescue_advice(self.http.program.name);
        Failure::new(cause.exit, format!("no endpoint can provide a backup ({cause}); {advice}"))
    }

    pub(crate) fn client(&self) -> Client {
        Client {
            force: self.force,
            ..Client::new(Arc::new(self.http.clone()), self.endpoints.clone(), self.timeout)
        }
    }

    /// A shard without a leader must not fail a request about the cluster's nodes.
    async fn in_first_group(&self, action: Action) -> Result<Outcome> {
        let group = self.any_status().await?.placement.map(|_| HOME.0);
        first(Client { group, ..self.client() }.execute(action).await?)
    }

    async fn change(&self, node: u64, goal: Goal) -> Result {
        first(self.client().change(node, goal).await?).map(drop)
    }
}

/// The outcome of the first group, if all succeeded.
fn first(outcomes: Vec<Outcome>) -> Result<Outcome> {
    exit_status(&outcomes)?;
    outcomes.into_iter().next().ok_or_else(|| Failure::error("the node runs no group"))
}

/// `None` if the service is not sharded.
fn shard_count(status: &Report) -> Option<u16> {
    u16::try_from(status.placement.as_ref()?.group_count).ok()?.checked_sub(1).filter(|count| *count > 0)
}
