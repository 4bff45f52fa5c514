//! Stores users in the first group, and keeps this node's copy up to date.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use kvstore_engine::{ClusterVersion, Flags, Reply, op};
use paxos::{
    ProposeError, ReadError, Slot,
    alarm::AlarmKind,
    core::Standing,
    internal::GroupExt as _,
    node::{GroupStatus, PoisonState, Read},
};
use paxos_server::internal::LastStart;
use tokio::time::Instant;

use super::{
    revocation::{self, LeasedSlots},
    users::{LOGIN_REQUIRED, Snapshot, Users},
};
use crate::{
    cluster::{Cluster, LOCAL, Replica, WriteError},
    coordinator::{Caller, Coordinator, Failure, RequestError, invalid},
    resp::{Args, excerpt},
    services::{
        acl::{DEFAULT_USER, Provisional, User, join_selectors},
        catalog::CommandSpec,
        clients::{ClientHandle, Clients, Disconnect, Session, SubscriptionKind},
        pubsub::PubSub,
    },
};

/// Takes a user's name. The reply is its rules, which are empty if there is no such user.
pub(crate) const USER_REQUEST: &[u8] = b"user";

/// A user, if it exists.
type Lookup = Option<Arc<User>>;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROVISIONAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a login waits for the lease. Without it, the login is provisional.
const LOGIN_LEASE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a node waits for its disk before it confirms a change of the users. A stalled disk must not prevent one.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);
/// Slows down password guessing over HTTP.
const HTTP_FAILURE_DELAY: Duration = Duration::from_millis(200);

const STALE_PASSWORD: &str = "the default user does not have the password that this node was started with, but that \
    password protects the peer port; give it to that user with CONFIG SET requirepass, or if it is revoked, put the \
    user's present password into --password-file and restart the nodes one at a time";
const KEEPS_PASSWORD: &str = "the default user's password is that of the nodes, and also protects the peer port, so no \
    command removes it; to change it, put the new one into --password-file, and restart the nodes one at a time. To keep \
    clients from using it, run ACL SETUSER default off";
const NOT_ENFORCED: RequestError = RequestError::Unknown(
    "the change is stored, but too few nodes have confirmed it, so others may still use the old permissions; repeat it",
);
const WITHHELD: RequestError = RequestError::Unknown(
    "the command may have been executed, but this node cannot confirm that the user may still see its reply",
);

#[derive(Debug)]
pub(crate) struct Auth {
    pub(crate) users: Users,
    pub(crate) last_start: OnceLock<LastStart>,
    cluster: Arc<Cluster>,
    coordinator: Arc<Coordinator>,
    clients: Arc<Clients>,
    pubsub: Arc<PubSub>,
    /// Held while new users are installed and the clients that they exclude are disconnected.
    installing: Mutex<()>,
    leased_slots: LeasedSlots,
}

impl Auth {
    pub(crate) fn new(
        users: Users,
        cluster: Arc<Cluster>,
        coordinator: Arc<Coordinator>,
        clients: Arc<Clients>,
        pubsub: Arc<PubSub>,
    ) -> Self {
        let platform = Arc::clone(&cluster.platform);
        users.lease.set_wall_clock(move || platform.unix_time());
        Self {
            users,
            last_start: OnceLock::new(),
            cluster,
            coordinator,
            clients,
            pubsub,
            installing: Mutex::default(),
            leased_slots: LeasedSlots::default(),
        }
    }

    /// Polls for changes of the users, and renews the lease on them. Never returns.
    pub(crate) async fn run(&self) {
        let install = |newer| self.install(|users| users.install(newer));
        let verify =
            || revocation::verify(&self.cluster, &self.users, &self.leased_slots, || self.refresh(), install);
        tokio::join!(self.poll(), self.users.lease.maintain(verify));
    }

    async fn poll(&self) {
        loop {
            self.reload(LOCAL).await;
            let is_leader = || self.cluster.replicas.first().is_some_and(Replica::is_leader);
            if self.users.password().is_some() && self.users.revision() == 0 && is_leader() {
                // Stores the initial password. After a failure the next iteration retries.
                let _ = self.change_default(|_| {}).await;
            }
            let alarm = self.users.is_password_stale().then(|| STALE_PASSWORD.into());
            if let Some(node) = self.cluster.node.get() {
                node.set_alarm(AlarmKind::StalePassword, alarm);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Answers [`RELOAD_USERS_REQUEST`](super::RELOAD_USERS_REQUEST): the revision that is in force after a refresh.
    pub(crate) async fn follow_change(&self) -> u64 {
        self.refresh().await;
        let revision = {
            let _installed = self.installing.lock().unwrap_or_else(PoisonError::into_inner);
            self.users.revision()
        };
        // After a restart without a majority, the node has only the users up to its stored commit index.
        if let Some(first) = self.cluster.replicas.first() {
            let _ = tokio::time::timeout(SYNC_TIMEOUT, first.group().sync_commit_index()).await;
        }
        revision
    }

    /// Loads every change that has been acknowledged on any node. Returns whether that succeeded.
    pub(crate) async fn refresh(&self) -> bool {
        self.reload(Read::Linearizable).await
    }

    /// Reloads the users if they have changed, and disconnects the clients that have lost their access.
    async fn reload(&self, read: Read) -> bool {
        // After a start the local replica may be outdated or empty, so the first read is linearizable.
        let known = self.users.are_known().then(|| self.users.revision());
        let read = match known {
            None if self.awaits_operator().await => LOCAL,
            None => Read::Linearizable,
            Some(_) => read,
        };
        match self.read_users(read, known).await {
            Ok(Some(snapshot)) => self.install(|users| users.install(snapshot)),
            Ok(None) => {}
            Err(_) => {
                // The other groups of a sharded cluster serve without the first group's majority.
                if known.is_none()
                    && self.cluster.sharding.is_on()
                    && let Some(first) = self.cluster.replicas.first()
                    && self.has_state(&first.status().await)
                    && let Ok(Some(last_known)) = self.read_users(LOCAL, None).await
                {
                    self.install(|users| users.install(last_known));
                }
                return false;
            }
        }
        true
    }

    fn install(&self, change: impl FnOnce(&Users)) {
        let _installing = self.installing.lock().unwrap_or_else(PoisonError::into_inner);
        let version = self.users.version();
        change(&self.users);
        if version != self.users.version() {
            self.clients.kill(|session| !self.may_stay_connected(session));
        }
    }

    /// Waits for the lease, before a command that [needs it](super::guards_start) is checked again and starts.
    pub(crate) async fn await_lease(&self, limit: Duration) -> Result<(), RequestError> {
        let _parked = self.cluster.replicas.first().map(|first| first.park(1));
        if self.users.lease.wait(Instant::now(), limit).await {
            return Ok(());
        }
        Err(self.coordinator.explain(&Failure::Write(WriteError::Proposal(ProposeError::Expired))))
    }

    /// Gives the lease a moment to arrive, if there is a leader to ask.
    pub(crate) async fn prepare_login(&self) {
        if self.users.are_known()
            && self.cluster.replicas.first().is_some_and(|first| first.leader().is_some())
        {
            self.users.lease.wait(Instant::now(), LOGIN_LEASE_TIMEOUT).await;
        }
    }

    /// Decides whether a client gets a reply that [needs the lease](super::guards_reply) and was complete `at` that
    /// instant. The command was allowed at that `version` of the users.
    pub(crate) async fn release_reply(
        &self,
        session: &mut Session,
        spec: &CommandSpec,
        args: Args<'_>,
        version: u64,
        at: Instant,
    ) -> Result<(), RequestError> {
        let lease = &self.users.lease;
        let limit = self.cluster.settings.request_timeout.saturating_sub(at.elapsed());
        // Bounded reads continue on a node that is cut off.
        let is_current = lease.covers(at)
            || session.max_staleness.is_some() && self.leased_slots.are_current(&self.cluster).await
            || lease.wait(at, limit).await;
        let checked = if is_current {
            self.users.check_again(session, spec, args, version)
        } else {
            Err(self.coordinator.explain(&Failure::Read(ReadError::Expired)))
        };
        checked.map_err(|error| if spec.resolved(args).flags.has(Flags::READONLY) { error } else { WITHHELD })
    }

    /// Whether a client gets the push messages that are queued for it now. If not, it is disconnected.
    pub(crate) async fn release_pushes(&self, client: &ClientHandle) -> bool {
        let limit = self.cluster.settings.request_timeout;
        if !client.is_public && !self.users.lease.wait(Instant::now(), limit).await {
            client.disconnect(Disconnect::Unverified);
        }
        // The new users may be visible before the clients that they exclude are disconnected.
        drop(self.installing.lock());
        client.disconnect_reason().is_none()
    }

    /// Like [`release_pushes`](Self::release_pushes), for a client whose login may be provisional.
    pub(crate) async fn release_pushes_to(&self, session: &mut Session) -> bool {
        let is_released = self.release_pushes(&session.handle).await;
        if is_released && session.access.provisional.is_some() && !self.users.update_access(session) {
            session.handle.disconnect(Disconnect::Killed);
            return false;
        }
        is_released
    }

    /// Disconnects a client that may have subscribed while the users changed, too late to be noticed.
    pub(crate) fn review(&self, session: &Session) {
        if !self.may_stay_connected(session) {
            session.handle.disconnect(Disconnect::Killed);
        }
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
        Ok(stored.await?.map(|(revision, users)| Snapshot::parse(self.users.catalog, revision, users)))
    }

    /// Whether a client's user still exists and is allowed all push messages that the client has asked for.
    fn may_stay_connected(&self, session: &Session) -> bool {
        let Some(user) = self.users.user_of(&session.access) else { return false };
        let may_monitor = || self.users.catalog.find(b"monitor").is_some_and(|monitor| user.may_run(monitor));
        let has_lost_rights = || session.access.user.as_ref().is_some_and(|(_, old)| !user.includes(old));
        if session.is_monitor && !may_monitor() || session.tracking.is_some() && has_lost_rights() {
            return false;
        }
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
            && let Ok(name) = str::from_utf8(name)
            && let Some(Some(user)) = self.provisional_user(name).await
            && user.accepts(password)
        {
            // An operator must be able to ask a node without a majority what is wrong.
            let login = Provisional { name: name.into(), password: password.into(), at: Instant::now() };
            session.access.provisional = Some(Box::new(login));
            return Ok(());
        }
        self.users.wait_until_known(self.cluster.settings.request_timeout).await;
        if !self.users.are_known() {
            session.abort_if(true);
            return Err(Users::not_loaded());
        }
        let delays = self.users.delays(session);
        tokio::time::sleep(delays.of_all).await;
        self.prepare_login().await;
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
        let (name, password) = login.map_or((DEFAULT_USER, &[][..]), |login| (&login.name, &login.password));
        match self.provisional_user(name).await {
            Some(Some(user)) if user.accepts(password) && user.may_run(spec) => Ok(()),
            Some(_) => Err(LOGIN_REQUIRED),
            // Such a node has no data to report on, and clients need `INFO` to see that it is loading.
            None if spec.name == "info" => Ok(()),
            // It may have missed the first password, just as another node may have missed a new one.
            None if self.is_lagging_member().await => Ok(()),
            None => Err(RequestError::Loading(format!(
                "this node has no users yet and reaches no node that has; {}",
                self.bootstrap_advice()
            ))),
        }
    }

    /// Names the nodes that hold up a first election. `/readyz` does so without a login too.
    fn bootstrap_advice(&self) -> String {
        let alarms = self.cluster.replicas.first().map_or_default(|first| first.group().alarms().list());
        if let Some(former) = alarms.iter().find(|alarm| alarm.kind == AlarmKind::FormerPeer) {
            return format!("it {}", former.text);
        }
        let absent = alarms.iter().filter(|alarm| alarm.kind == AlarmKind::AbsentMember);
        let nodes: Vec<_> = absent.filter_map(|alarm| Some(format!("node {}", alarm.peer?))).collect();
        let nodes = if nodes.is_empty() { "the other nodes".into() } else { nodes.join(" and ") };
        format!("start {nodes}, or see /readyz?verbose")
    }

    /// Like [`Self::find_user`], but does not wait for a replica that is busy restoring a snapshot.
    async fn provisional_user(&self, name: &str) -> Option<Lookup> {
        tokio::time::timeout(PROVISIONAL_TIMEOUT, Box::pin(self.find_user(name))).await.ok().flatten()
    }

    /// Looks up a user on this node, or else on another; `None` if none of them can tell.
    async fn find_user(&self, name: &str) -> Option<Lookup> {
        match self.local_user(name).await {
            None => Some(self.remote_user(name).await?.map(|user| self.in_force(name, user))),
            user => user,
        }
    }

    fn in_force(&self, name: &str, stored: Arc<User>) -> Arc<User> {
        if name == DEFAULT_USER { self.users.default_in_force(&stored) } else { stored }
    }

    /// Whether these credentials give access to the HTTP routes that need it: the user must be allowed
    /// `INFO`. A request without credentials counts as the default user's.
    /// `None` if the users cannot be determined.
    pub(crate) async fn allows_http(&self, credentials: Option<(&str, &str)>) -> Option<bool> {
        self.prepare_login().await;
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
        if self.users.are_known() || self.users.built_in(name).is_some() {
            return Some(self.users.find(name));
        }
        let status = self.cluster.replicas.first()?.status().await;
        let stored = self.read_users(LOCAL, None).await.ok()??;
        // A replica without users proves that no password is needed only if it has the group's state.
        let has_state = self.has_state(&status);
        // A removed node never catches up, so its last state is the best that it will have.
        let has_left = status.replica.standing == Standing::Removed && status.applied > Slot::ZERO;
        (has_state || has_left || stored.revision > 0 || self.users.password().is_some())
            .then(|| self.users.with_default(stored).users.remove(name).map(|user| self.in_force(name, user)))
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
            && !status.replica.withholds_state
    }

    /// Whether this node has applied all of the log that it has, and found no users in it.
    async fn is_lagging_member(&self) -> bool {
        let Some(first) = self.cluster.replicas.first() else { return false };
        let status = first.status().await;
        let has_no_users =
            async { matches!(self.read_users(LOCAL, None).await, Ok(Some(it)) if it.revision == 0) };
        self.has_kept_disk(&status)
            && status.applied >= status.replica.chosen
            && self.users.password().is_none()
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
        Ok(user.map_or_default(|user| user.to_stored()))
    }

    /// Fails if `CONFIG SET requirepass` with `password` would seem to revoke the nodes' password.
    pub(crate) fn check_requirepass(&self, password: &str) -> Result<(), &'static str> {
        if self.users.password().is_some_and(|given| given != password) {
            Err(KEEPS_PASSWORD)
        } else {
            Ok(())
        }
    }

    /// Creates or changes a user on all nodes.
    pub(crate) async fn set_user(&self, name: &str, rules: &[String]) -> Result<(), RequestError> {
        if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c == '\0') {
            return Err(invalid!("Usernames can't contain spaces or null characters"));
        }
        if self.users.built_in(name).is_some() {
            return Err(invalid!("the user '{name}' is built in, and cannot be changed"));
        }
        let rules = join_selectors(rules.iter().map(String::as_str));
        if let Some(open) = rules.iter().find(|rule| rule.starts_with('(') && !rule.ends_with(')')) {
            return Err(invalid!(
                "Unmatched parenthesis in acl selector starting at '{}'.",
                excerpt(open.as_bytes())
            ));
        }
        let has_nopass = rules.iter().any(|rule| rule.eq_ignore_ascii_case("nopass"));
        let change = |users: &BTreeMap<String, Arc<User>>| {
            // Older nodes would drop the ID when they change the user.
            let id = if self.cluster.version.active() < ClusterVersion::V4 { 0 } else { fastrand::u64(1..) };
            let before = users.get(name);
            let mut user = before.map_or_else(|| User::new(self.users.catalog, id), |user| User::clone(user));
            for rule in &rules {
                // A password is not repeated in the error.
                let quoted = excerpt(if rule.starts_with(['>', '<']) { &rule[..1] } else { rule }.as_bytes());
                user.apply(rule)
                    .map_err(|reason| invalid!("Error in ACL SETUSER modifier '{quoted}': {reason}"))?;
            }
            if let Some(before) = before.filter(|_| name == DEFAULT_USER) {
                self.check_default(before, &user, has_nopass)?;
            }
            Ok(vec![(name.to_owned(), user.to_stored())])
        };
        let (_, revision) = self.change_users(change).await?;
        self.enforce(revision).await
    }

    /// Fails if a change of the default user would seem to revoke a password that a peer port still accepts.
    fn check_default(&self, before: &User, after: &User, has_nopass: bool) -> Result<(), RequestError> {
        let why = if has_nopass && after.is_nopass() && self.users.password().is_some() {
            "this node was started with a password, so the default user needs one; restart the nodes without it first"
        } else if self.users.has_given_password(before) && !self.users.has_given_password(after) {
            KEEPS_PASSWORD
        } else if !after.has_passwords_of(before) && self.last_start.get().is_some_and(LastStart::is_changing)
        {
            "the nodes have different passwords, and the default user keeps its own until all have been restarted with one"
        } else {
            return Ok(());
        };
        Err(invalid!("{why}"))
    }

    /// Gives the default user the node's [new password](super::given).
    pub(super) async fn add_given_password(&self, password: &str) -> Result<(), RequestError> {
        let revision = self.change_default(|user| user.add_plain_password(password)).await?;
        if self.follow_change().await < revision {
            return Err(NOT_ENFORCED);
        }
        self.install(|users| users.set_password_new(false));
        tracing::info!("the default user now has this node's new password");
        Ok(())
    }

    /// Leaves the default user only the node's password.
    pub(super) async fn remove_other_passwords(&self, password: &str) -> Result<(), RequestError> {
        self.change_default(|user| user.set_plain_password(password)).await.map(drop)
    }

    /// Stores the default user if it is new or `change` changes it. Returns the revision of the users.
    async fn change_default(&self, change: impl Fn(&mut User)) -> Result<u64, RequestError> {
        let is_new = self.users.revision() == 0;
        let change = |users: &BTreeMap<String, Arc<User>>| {
            let changed = users.get(DEFAULT_USER).and_then(|stored| {
                let mut user = User::clone(stored);
                change(&mut user);
                (is_new || user != **stored).then(|| (DEFAULT_USER.to_owned(), user.to_stored()))
            });
            Ok(changed.into_iter().collect())
        };
        Ok(self.change_users(change).await?.1)
    }

    /// Returns once no node serves with users older than `revision`.
    async fn enforce(&self, revision: u64) -> Result<(), RequestError> {
        let is_enforced = revocation::enforce(&self.cluster, revision, || self.follow_change()).await;
        if is_enforced { Ok(()) } else { Err(NOT_ENFORCED) }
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
        let (deleted, revision) = self.change_users(change).await?;
        // Even if none existed: this may repeat a deletion that too few nodes have confirmed.
        self.enforce(revision).await.map(|()| deleted)
    }

    /// Stores the names and rules that `change` derives from the current users, where empty rules delete a
    /// user. Returns how many users `change` returned, and the revision that has them.
    async fn change_users(
        &self,
        change: impl Fn(&BTreeMap<String, Arc<User>>) -> Result<Vec<(String, String)>, RequestError>,
    ) -> Result<(usize, u64), RequestError> {
        self.coordinator.require("acl", &op::CHANGE_USERS).await?;
        // Compare-and-swap on the revision: other clients may change users concurrently.
        for _ in 0..10 {
            let stored = self.read_users(Read::Linearizable, None).await;
            let stored = stored.map_err(|error| self.coordinator.explain(&Failure::Read(error)))?;
            let known = self.users.with_default(stored.unwrap_or_default());
            let mut changes = change(&known.users)?;
            let count = changes.len();
            if count == 0 {
                return Ok((0, known.revision));
            }
            // Once a user is stored, a default user that is not stored has no password.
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
                Reply::Integer(1) => return Ok((count, known.revision + 1)),
                Reply::Error(error) => return Err(error.into()),
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        Err(invalid!("the users are being changed concurrently; try again"))
    }
}
