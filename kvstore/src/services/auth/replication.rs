//! Stores users in the first group, and keeps this node's copy up to date.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use kvstore_engine::{ClusterVersion, Reply, op};
use paxos::{
    ReadError, Slot,
    alarm::AlarmKind,
    core::Standing,
    node::{GroupStatus, PoisonState, Read},
};

use super::users::{Snapshot, Users};
use crate::{
    cluster::{Cluster, LOCAL, Replica},
    coordinator::{Caller, Coordinator, RequestError, invalid},
    net::{Login, Secret, is_loopback},
    resp::excerpt,
    services::{
        acl::{DEFAULT_USER, User, join_selectors},
        catalog::CommandSpec,
        clients::{Clients, Session, SubscriptionKind},
        pubsub::PubSub,
    },
};

pub(crate) const RELOAD_USERS_REQUEST: &[u8] = b"reload-users";
/// Takes a user's name. The reply is its rules, which are empty if there is no such user.
pub(crate) const USER_REQUEST: &[u8] = b"user";

/// A user, if it exists.
type Lookup = Option<Arc<User>>;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROVISIONAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Slows down password guessing over HTTP.
const HTTP_FAILURE_DELAY: Duration = Duration::from_millis(200);

const STALE_FLAG: &str = "--password-file is ignored because the cluster stores another password for the default \
                          user; change that one with CONFIG SET requirepass";

#[derive(Debug)]
pub(crate) struct Auth {
    pub(crate) users: Users,
    cluster: Arc<Cluster>,
    coordinator: Arc<Coordinator>,
    clients: Arc<Clients>,
    pubsub: Arc<PubSub>,
}

impl Auth {
    pub(crate) const fn new(
        users: Users,
        cluster: Arc<Cluster>,
        coordinator: Arc<Coordinator>,
        clients: Arc<Clients>,
        pubsub: Arc<PubSub>,
    ) -> Self {
        Self { users, cluster, coordinator, clients, pubsub }
    }

    /// Polls for changes of the users. Never returns.
    pub(crate) async fn run(&self) {
        let mut was_stale = false;
        loop {
            self.reload(LOCAL).await;
            let is_leader = || self.cluster.replicas.first().is_some_and(Replica::is_leader);
            if self.users.has_initial_password() && self.users.revision() == 0 && is_leader() {
                // Stores the initial password. After a failure the next iteration retries.
                let _ = self.set_user(DEFAULT_USER, &[]).await;
            }
            self.cluster.local().set_alarm(AlarmKind::NoPassword, self.warning());
            let is_stale = self.users.is_password_file_stale();
            if is_stale && !was_stale {
                tracing::warn!("{STALE_FLAG}");
            }
            was_stale = is_stale;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A warning if clients need no password although they probably should.
    fn warning(&self) -> Option<String> {
        let address = &self.cluster.settings.addresses.resp;
        let problem = if !self.users.are_exposed() {
            return None;
        } else if self.users.has_initial_password() {
            "--password-file has no effect because the cluster already stores users: clients need no password"
                .to_owned()
        } else if !self.users.are_protected() && !is_loopback(address) {
            format!("anyone who can reach {address} has access without a password")
        } else {
            return None;
        };
        Some(format!("{problem}; set one for all nodes with: redis-cli ACL SETUSER default '>SECRET'"))
    }

    /// Loads every change that has been acknowledged on any node. Returns whether that succeeded.
    pub(crate) async fn refresh(&self) -> bool {
        self.reload(Read::Linearizable).await
    }

    /// Reloads the users if they have changed, and disconnects the clients that have lost their access.
    async fn reload(&self, read: Read) -> bool {
        let version = self.users.version();
        // After a start the local replica may be outdated or empty, so the first read is linearizable.
        let known = self.users.are_known().then(|| self.users.revision());
        let read = match known {
            None if self.awaits_operator().await => LOCAL,
            None => Read::Linearizable,
            Some(_) => read,
        };
        match self.read_users(read, known).await {
            Ok(Some(snapshot)) => self.users.install(snapshot),
            Ok(None) => {}
            Err(_) => {
                // The other groups of a sharded cluster serve without the first group's majority.
                if known.is_none()
                    && self.cluster.sharding.is_on()
                    && let Some(first) = self.cluster.replicas.first()
                    && self.has_state(&first.status().await)
                    && let Ok(Some(last_known)) = self.read_users(LOCAL, None).await
                {
                    self.users.install(last_known);
                }
                return false;
            }
        }
        if version != self.users.version() {
            self.clients.kill(|session| !self.may_stay_connected(session));
        }
        true
    }

    /// Whether the first group's replica may refuse reads until an operator can log in, and has applied all that it can.
    async fn awaits_operator(&self) -> bool {
        let Some(first) = self.cluster.replicas.first() else { return false };
        if first.poison().is_some_and(|poison| poison.state == PoisonState::Paused) {
            return true;
        }
        first.group().condition().allows_rescue() && {
            let status = first.status().await;
            status.applied >= status.replica.chosen && status.applied > Slot::ZERO
        }
    }

    /// `None` if the users are at revision `known`.
    async fn read_users(&self, read: Read, known: Option<u64>) -> Result<Option<Snapshot>, ReadError> {
        let Some(first) = self.cluster.replicas.first() else { return Ok(Some(Snapshot::default())) };
        let stored = first.inspect(read, move |machine| {
            let users = machine.store().users();
            (Some(users.revision()) != known).then(|| (users.revision(), users.to_map()))
        });
        Ok(stored.await?.map(|(revision, users)| {
            let parse = |(name, rules): (String, String)| {
                let user = User::from_stored(self.users.catalog, &name, &rules);
                (name, Arc::new(user))
            };
            Snapshot { revision, users: users.into_iter().map(parse).collect() }
        }))
    }

    /// Whether a client's user still exists and is allowed all of the client's subscriptions.
    fn may_stay_connected(&self, session: &Session) -> bool {
        let Some(user) = self.users.user_of(&session.access) else { return false };
        let is_allowed = |kind: &SubscriptionKind| {
            let names = self.pubsub.local.of_client(session.id, *kind);
            names.iter().all(|name| user.may_subscribe(name, *kind == SubscriptionKind::Pattern))
        };
        !session.handle.is_subscribed()
            || user.has_all_channels()
            || SubscriptionKind::ALL.iter().all(is_allowed)
    }

    /// `AUTH`. After a wrong password, the next attempt from the same address is delayed.
    pub(crate) async fn log_in(
        &self,
        session: &mut Session,
        name: &[u8],
        password: &[u8],
    ) -> Result<(), RequestError> {
        let name = str::from_utf8(name).map_or(name, |name| self.users.resolve(name, password).as_bytes());
        if !self.users.are_known()
            && let (Ok(name), Ok(password)) = (str::from_utf8(name), str::from_utf8(password))
            && let Some(Some(user)) = self.provisional_user(name).await
            && user.accepts(password.as_bytes())
        {
            // An operator must be able to ask a node without a majority what is wrong.
            session.access.provisional = Some(Login { user: name.into(), secret: Secret(password.into()) });
            return Ok(());
        }
        self.users.wait_until_known(self.cluster.settings.request_timeout).await;
        if !self.users.are_known() {
            session.abort_if(true);
            return Err(Users::not_loaded());
        }
        let delays = self.users.delays(session);
        tokio::time::sleep(delays.of_all).await;
        let name = String::from_utf8_lossy(name);
        // Another node may have just created the user or changed the password.
        let is_current = self.users.accept(&name, password) || self.refresh().await;
        if !self.users.authenticate(session, &name, password) {
            tokio::time::sleep(delays.of_failure).await;
            session.abort_if(!is_current);
            return Err(RequestError::WrongPassword);
        }
        self.clients.update(session);
        Ok(())
    }

    /// Checks that a client may see this node's state, while the node has not loaded its users.
    pub(crate) async fn check_provisionally(
        &self,
        session: &Session,
        spec: &CommandSpec,
    ) -> Result<(), RequestError> {
        if !matches!(spec.name, "info" | "kv.status") {
            return Ok(());
        }
        let login = session.access.provisional.as_ref();
        let (name, password) = login.map_or((DEFAULT_USER, ""), |login| (&login.user, &login.secret.0));
        match self.provisional_user(name).await {
            Some(Some(user)) if user.accepts(password.as_bytes()) && user.may_run(spec) => Ok(()),
            Some(_) => Err(RequestError::NoAuth("Authentication required.")),
            // Such a node has no data to report on, and clients need `INFO` to see that it is loading.
            None if spec.name == "info" => Ok(()),
            // It may have missed the first password, just as another node may have missed a new one.
            None if self.is_lagging_member().await => Ok(()),
            None => Err(RequestError::Loading(format!(
                "this node has no users yet and reaches no node that has; start {}, or see /readyz?verbose",
                self.awaited_nodes()
            ))),
        }
    }

    /// The nodes that a first election waits for. `/readyz` names them without a login too.
    fn awaited_nodes(&self) -> String {
        let alarms =
            self.cluster.replicas.first().map(|first| first.group().alarms().list()).unwrap_or_default();
        let absent = alarms.iter().filter(|alarm| alarm.kind == AlarmKind::AbsentMember);
        let nodes: Vec<_> = absent.filter_map(|alarm| Some(format!("node {}", alarm.peer?))).collect();
        if nodes.is_empty() { "the other nodes".into() } else { nodes.join(" and ") }
    }

    /// Like [`Self::find_user`], but does not wait for a replica that is busy restoring a snapshot.
    async fn provisional_user(&self, name: &str) -> Option<Lookup> {
        tokio::time::timeout(PROVISIONAL_TIMEOUT, Box::pin(self.find_user(name))).await.ok().flatten()
    }

    /// Looks up a user on this node, or else on another; `None` if none of them can tell.
    async fn find_user(&self, name: &str) -> Option<Lookup> {
        match self.local_user(name).await {
            None => self.remote_user(name).await,
            user => user,
        }
    }

    /// Whether these credentials give access to the HTTP routes that need it: the user must be allowed
    /// `INFO`. A request without credentials counts as the default user's.
    /// `None` if the users cannot be determined.
    pub(crate) async fn allows_http(&self, credentials: Option<(&str, &str)>) -> Option<bool> {
        let (name, password) = credentials.unwrap_or((DEFAULT_USER, ""));
        let user = self.find_user(self.users.resolve(name, password.as_bytes())).await?;
        let Some(user) = user.filter(|user| user.accepts(password.as_bytes())) else {
            if credentials.is_some() {
                self.users.failed_logins.increment();
                tokio::time::sleep(HTTP_FAILURE_DELAY).await;
            }
            return Some(false);
        };
        Some(self.users.catalog.find(b"info").is_some_and(|info| user.may_run(info)))
    }

    /// Looks up a user; `None` if this node cannot tell. Monitoring must work on a node that starts without a
    /// majority, so this falls back to the local replica.
    async fn local_user(&self, name: &str) -> Option<Lookup> {
        if self.users.are_known() || self.users.monitor(name).is_some() {
            return Some(self.users.find(name));
        }
        let status = self.cluster.replicas.first()?.status().await;
        let stored = self.read_users(LOCAL, None).await.ok()??;
        // A replica without users proves that no password is needed only if it has the group's state.
        let has_state = self.has_state(&status);
        // A removed node never catches up, so its last state is the best that it will have.
        let has_left = status.replica.standing == Standing::Removed && status.applied > Slot::ZERO;
        (has_state || has_left || stored.revision > 0 || self.users.has_initial_password())
            .then(|| self.users.with_default(stored).users.remove(name))
    }

    /// Whether a member's replica has applied everything that it knows to be chosen.
    fn has_state(&self, status: &GroupStatus) -> bool {
        self.has_kept_disk(status) && status.applied >= status.replica.known
    }

    fn has_kept_disk(&self, status: &GroupStatus) -> bool {
        let own = status.replica.membership.member(self.cluster.settings.node);
        own.is_some_and(|member| member.storage.is_some())
            && matches!(status.replica.standing, Standing::Voter | Standing::Learner)
            && !status.replica.lacks_snapshot
    }

    /// Whether this node has applied all of the log that it has, and found no users in it.
    async fn is_lagging_member(&self) -> bool {
        let Some(first) = self.cluster.replicas.first() else { return false };
        let status = first.status().await;
        let has_no_users =
            async { matches!(self.read_users(LOCAL, None).await, Ok(Some(it)) if it.revision == 0) };
        self.has_kept_disk(&status)
            && status.applied >= status.replica.chosen
            && !self.users.has_initial_password()
            && tokio::time::timeout(PROVISIONAL_TIMEOUT, Box::pin(has_no_users)).await.unwrap_or_default()
    }

    /// Asks the other nodes for a user; `None` if none of them can tell.
    async fn remote_user(&self, name: &str) -> Option<Lookup> {
        for callee in self.cluster.calls.callees() {
            let reply = self.cluster.calls.call(callee.node, &[USER_REQUEST, name.as_bytes()]).await;
            let reply = reply.unwrap_or_default();
            if let Some(rules) = str::from_utf8(&reply).ok().and_then(|reply| reply.strip_prefix('$')) {
                let rules = rules.split_once("\r\n")?.1.strip_suffix("\r\n")?;
                let user = || Arc::new(User::from_stored(self.users.catalog, name, rules));
                return Some((!rules.is_empty()).then(user));
            }
        }
        None
    }

    /// Answers [`USER_REQUEST`].
    pub(crate) async fn describe_user(&self, name: &[u8]) -> Result<String, RequestError> {
        let user = self.local_user(&String::from_utf8_lossy(name)).await.ok_or_else(Users::not_loaded)?;
        Ok(user.map(|user| user.to_stored()).unwrap_or_default())
    }

    /// Creates or changes a user on all nodes.
    pub(crate) async fn set_user(&self, name: &str, rules: &[String]) -> Result<(), RequestError> {
        if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c == '\0') {
            return Err(invalid!("Usernames can't contain spaces or null characters"));
        }
        let rules = join_selectors(rules.iter().map(String::as_str));
        if let Some(open) = rules.iter().find(|rule| rule.starts_with('(') && !rule.ends_with(')')) {
            return Err(invalid!(
                "Unmatched parenthesis in acl selector starting at '{}'.",
                excerpt(open.as_bytes())
            ));
        }
        let change = |users: &BTreeMap<String, Arc<User>>| {
            // Older nodes would drop the ID when they change the user.
            let id = if self.cluster.version.active() < ClusterVersion::V4 { 0 } else { fastrand::u64(1..) };
            let mut user =
                users.get(name).map_or_else(|| User::new(self.users.catalog, id), |user| User::clone(user));
            for rule in &rules {
                // A password is not repeated in the error.
                let quoted = excerpt(if rule.starts_with(['>', '<']) { &rule[..1] } else { rule }.as_bytes());
                user.apply(rule)
                    .map_err(|reason| invalid!("Error in ACL SETUSER modifier '{quoted}': {reason}"))?;
            }
            Ok(vec![(name.to_owned(), user.to_stored())])
        };
        self.change_users(change).await.map(drop)
    }

    /// Deletes users on all nodes; returns how many of them existed.
    pub(crate) async fn delete_users(&self, names: &BTreeSet<String>) -> Result<usize, RequestError> {
        if names.contains(DEFAULT_USER) {
            return Err(invalid!("The 'default' user cannot be removed"));
        }
        let change = |users: &BTreeMap<String, Arc<User>>| {
            Ok(users
                .keys()
                .filter(|name| names.contains(*name))
                .map(|name| (name.clone(), String::new()))
                .collect())
        };
        let deleted = self.change_users(change).await?;
        // The reload disconnects these clients too, unless it failed.
        self.clients.kill(|session| names.contains(session.access.name()));
        Ok(deleted)
    }

    /// Stores the names and rules that `change` derives from the current users, where empty rules delete a
    /// user, and reloads this node's copy. Returns how many users `change` returned.
    async fn change_users(
        &self,
        change: impl Fn(&BTreeMap<String, Arc<User>>) -> Result<Vec<(String, String)>, RequestError>,
    ) -> Result<usize, RequestError> {
        self.coordinator.require("acl", &op::CHANGE_USERS).await?;
        // Compare-and-swap on the revision: other clients may change users concurrently.
        for _ in 0..10 {
            self.refresh().await;
            let known = self.users.snapshot();
            let mut changes = change(&known.users)?;
            let count = changes.len();
            if count == 0 {
                return Ok(0);
            }
            // `--password-file` applies only until a user is stored, so store the default user now too.
            if known.revision == 0
                && changes.iter().all(|(name, _)| name != DEFAULT_USER)
                && let Some(user) = known.users.get(DEFAULT_USER)
            {
                changes.push((DEFAULT_USER.to_owned(), user.to_stored()));
            }
            let revision = known.revision.to_string();
            let mut operands = vec![revision.as_bytes()];
            operands.extend(changes.iter().flat_map(|(name, rules)| [name.as_bytes(), rules.as_bytes()]));
            let request = self.coordinator.encode(Caller::default(), &op::CHANGE_USERS, operands);
            let reply = self
                .coordinator
                .submit(0, request)
                .await
                .map_err(|failure| self.coordinator.explain(&failure))?;
            match Reply::of(&reply) {
                Reply::Integer(1) => {}
                Reply::Error(error) => return Err(error.into()),
                _ => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    continue;
                }
            }
            // A node that misses the request finds the change with its next poll.
            let _ = tokio::join!(self.refresh(), self.cluster.calls.call_all(&[RELOAD_USERS_REQUEST]));
            return Ok(count);
        }
        Err(invalid!("the users are being changed concurrently; try again"))
    }
}
