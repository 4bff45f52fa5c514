//! This node's copy of the users, against which it authenticates clients and checks their commands.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use kvstore_engine::{Flags, acl::Denied};
use paxos::metrics::Counter;
use tokio::time::Instant;

use super::{
    built_in::{self, MONITOR_USER, OWNER_USER},
    lease::Lease,
    log::Log,
    throttle::{Delays, Throttle},
};
use crate::{
    coordinator::{RequestError, invalid},
    net::{NODE_USER, Secret},
    resp::Args,
    services::{
        acl::{Access, DEFAULT_USER, Provisional, User},
        catalog::{Catalog, CommandSpec, Traits},
        clients::Session,
    },
    settings::Tuned,
};

pub(super) const LOGIN_REQUIRED: RequestError = RequestError::NoAuth("Authentication required.");
const USER_REMOVED: RequestError = RequestError::NoAuth("this user has been removed");

/// The users as this node knows them, and its record of denied access.
#[derive(Debug)]
pub(crate) struct Users {
    pub(crate) catalog: &'static Catalog,
    /// Incremented under the write lock of `current` whenever that changes; 0 until the users are loaded.
    version: AtomicU64,
    current: RwLock<Current>,
    pub(crate) lease: Lease,
    throttle: Mutex<Throttle>,
    pub(crate) log: Log,
    pub(crate) failed_logins: Counter,
    /// The password that the node was started with.
    password: Option<Secret>,
    /// That password is [new](super::given), and not stored yet.
    is_password_new: AtomicBool,
    /// [`MONITOR_USER`], if the node has that flag.
    monitor: OnceLock<Arc<User>>,
    /// [`NODE_USER`], if the node has a password.
    node: Option<Arc<User>>,
    /// [`OWNER_USER`].
    owner: OnceLock<Arc<User>>,
    pub(crate) protected_mode: bool,
}

#[derive(Debug, Default)]
struct Current {
    /// With the default user that is [in force](Users::default_in_force).
    snapshot: Snapshot,
    stored_default: Option<Arc<User>>,
}

/// All users at one revision.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    /// 0 if the cluster has never stored a user.
    pub(crate) revision: u64,
    pub(crate) users: BTreeMap<String, Arc<User>>,
}

impl Snapshot {
    /// `users` has the names and their stored rules.
    pub(super) fn parse(catalog: &'static Catalog, revision: u64, users: BTreeMap<String, String>) -> Self {
        let parse = |(name, rules): (String, String)| {
            let user = User::from_stored(catalog, &name, &rules);
            (name, Arc::new(user))
        };
        Self { revision, users: users.into_iter().map(parse).collect() }
    }
}

impl Users {
    /// `password`, unless empty, is the one that the node was started with.
    pub(crate) fn new(
        catalog: &'static Catalog,
        password: &Secret,
        protected_mode: bool,
        log_entries: Tuned,
    ) -> Self {
        Self {
            catalog,
            version: AtomicU64::default(),
            current: RwLock::default(),
            throttle: Mutex::default(),
            log: Log::new(log_entries),
            failed_logins: Counter::default(),
            lease: Lease::new(),
            password: (!password.0.is_empty()).then(|| password.clone()),
            is_password_new: AtomicBool::default(),
            monitor: OnceLock::new(),
            node: (!password.0.is_empty()).then(|| built_in::node(catalog, &password.0)),
            owner: OnceLock::new(),
            protected_mode,
        }
    }

    /// Adds the user of `--monitor-password-file`.
    pub(crate) fn add_monitor(&self, password: &Secret) {
        self.monitor.get_or_init(|| built_in::monitor(self.catalog, &password.0));
    }

    /// Adds the user of `kvstore unlock`.
    pub(crate) fn add_owner(&self, secret: &str) {
        self.owner.get_or_init(|| built_in::owner(self.catalog, secret));
    }

    /// The [built-in user](built_in) of this name, if the node has it.
    pub(super) fn built_in(&self, name: &str) -> Option<Arc<User>> {
        match name {
            MONITOR_USER => self.monitor.get().cloned(),
            NODE_USER => self.node.clone(),
            OWNER_USER => self.owner.get().cloned(),
            _ => None,
        }
    }

    /// The user that these credentials are meant for. As in a service, the monitoring password goes with any name,
    /// but a stored user that has the same password keeps its own permissions.
    pub(crate) fn resolve<'a>(&self, name: &'a str, password: &[u8]) -> &'a str {
        let is_monitor = self.monitor.get().is_some_and(|monitor| monitor.accepts(password));
        if is_monitor && !self.accept(name, password) { MONITOR_USER } else { name }
    }

    pub(crate) fn not_loaded() -> RequestError {
        RequestError::Loading("this node has not loaded its users yet".into())
    }

    fn read(&self) -> RwLockReadGuard<'_, Current> {
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.read().snapshot.clone()
    }

    /// Like [`snapshot`](Self::snapshot), but without the effects of this node's password.
    pub(super) fn stored(&self) -> Snapshot {
        let current = self.read();
        let mut snapshot = current.snapshot.clone();
        snapshot.users.extend(current.stored_default.clone().map(|user| (DEFAULT_USER.into(), user)));
        snapshot
    }

    pub(crate) fn revision(&self) -> u64 {
        self.read().snapshot.revision
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Relaxed)
    }

    pub(crate) fn find(&self, name: &str) -> Option<Arc<User>> {
        self.built_in(name).or_else(|| self.read().snapshot.users.get(name).cloned())
    }

    /// Adopts `snapshot` unless it is outdated: concurrent refreshes can finish in any order.
    pub(crate) fn install(&self, snapshot: Snapshot) {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        if self.are_known() && snapshot.revision <= current.snapshot.revision {
            return;
        }
        current.snapshot = self.with_default(snapshot);
        current.stored_default = current.snapshot.users.get(DEFAULT_USER).cloned();
        self.derive_default(&mut current);
    }

    fn derive_default(&self, current: &mut Current) {
        if let Some(stored) = &current.stored_default {
            current.snapshot.users.insert(DEFAULT_USER.into(), self.default_in_force(stored));
            self.version.fetch_add(1, Relaxed);
        }
    }

    /// Adds the default user if the cluster has not stored it.
    pub(crate) fn with_default(&self, mut snapshot: Snapshot) -> Snapshot {
        let password = self.password().filter(|_| snapshot.revision == 0);
        let default = || Arc::new(User::initial(self.catalog, password));
        snapshot.users.entry(DEFAULT_USER.into()).or_insert_with(default);
        snapshot
    }

    /// A node with a password serves no anonymous client, and accepts a new password before that is stored.
    pub(super) fn default_in_force(&self, stored: &Arc<User>) -> Arc<User> {
        let Some(password) = self.password() else { return Arc::clone(stored) };
        let mut user = User::clone(stored);
        if self.is_password_new.load(Relaxed) || user.is_nopass() {
            user.add_plain_password(password);
        }
        Arc::new(user)
    }

    pub(crate) fn set_password_new(&self, is_new: bool) {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        if self.is_password_new.swap(is_new, Relaxed) != is_new {
            self.derive_default(&mut current);
        }
    }

    /// Whether the users have been loaded since the node started.
    pub(crate) fn are_known(&self) -> bool {
        self.version() > 0
    }

    /// Waits until the users are loaded, at most for `timeout`.
    pub(crate) async fn wait_until_known(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while !self.are_known() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// The password that the node was started with.
    pub(super) fn password(&self) -> Option<&str> {
        self.password.as_ref().map(|password| &*password.0)
    }

    /// Whether `default`, the default user, has the password that the node was started with, if there is one.
    pub(super) fn has_given_password(&self, default: &User) -> bool {
        self.password().is_none_or(|password| default.is_nopass() || default.has_password(password))
    }

    /// Whether clients log in as the default user, but not with the password that the node was started with.
    pub(super) fn is_password_stale(&self) -> bool {
        self.find(DEFAULT_USER).is_some_and(|user| user.is_enabled() && !self.has_given_password(&user))
    }

    /// Whether clients are the default user without a password.
    pub(crate) fn default_needs_no_password(&self) -> bool {
        self.find(DEFAULT_USER).is_some_and(|user| user.is_open())
    }

    /// Whether clients can read, write or administer without a password.
    pub(crate) fn are_exposed(&self) -> bool {
        self.find(DEFAULT_USER).is_some_and(|user| user.is_open() && user.is_privileged())
    }

    /// Whether protected mode rejects new remote clients.
    pub(crate) fn are_protected(&self) -> bool {
        self.protected_mode && self.are_exposed()
    }

    /// Whether protected mode would have rejected this client, had the users been loaded when it connected.
    fn rejects_remote(&self, session: &Session) -> bool {
        !session.endpoints.is_local() && session.access.version == 0 && self.are_protected()
    }

    /// Whether these credentials are valid.
    pub(crate) fn accept(&self, name: &str, password: &[u8]) -> bool {
        self.find(name).is_some_and(|user| user.accepts(password))
    }

    /// Authenticates the connection; returns whether the credentials are valid.
    pub(crate) fn authenticate(&self, session: &mut Session, name: &str, password: &[u8]) -> bool {
        let provisional = self.unless_leased(name, password);
        let version = self.version();
        let user = self.find(name).filter(|user| user.accepts(password) && !self.rejects_remote(session));
        let mut throttle = self.throttle.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(user) = user {
            throttle.record_success(session.endpoints.peer.ip());
            session.access = Access::of(Some((name.into(), user)), version);
            session.access.provisional = provisional;
            return true;
        }
        throttle.record_failure(session.endpoints.peer.ip(), name, password);
        drop(throttle);
        self.failed_logins.increment();
        self.log.record(&session.describe(self.catalog), "auth", b"AUTH", name);
        false
    }

    /// What a connection keeps of a login that is checked now, if the users may be outdated.
    pub(super) fn unless_leased(&self, name: &str, password: &[u8]) -> Option<Box<Provisional>> {
        let at = Instant::now();
        let provisional = || Provisional { name: name.into(), password: password.into(), at };
        (!self.lease.covers(at)).then(|| Box::new(provisional()))
    }

    /// Whether the connection has yet to authenticate.
    pub(crate) fn require_login_of(&self, session: &mut Session) -> bool {
        self.are_known()
            && (self.rejects_remote(session) || !self.update_access(session) || session.access.user.is_none())
    }

    /// Whether the client needs a login and has none. Unlike [`require_login_of`](Self::require_login_of), it changes nothing.
    #[inline]
    pub(crate) fn is_unauthenticated(&self, session: &Session) -> bool {
        if session.access.user.is_some() || session.access.provisional.is_some() {
            return false;
        }
        if self.are_known() { !self.default_needs_no_password() } else { self.password.is_some() }
    }

    /// How long the next login from this client's address has to wait.
    pub(super) fn delays(&self, session: &Session) -> Delays {
        self.throttle.lock().unwrap_or_else(PoisonError::into_inner).delays(session.endpoints.peer.ip())
    }

    /// The current definition of a connection's user; `None` if that user was deleted.
    pub(crate) fn user_of(&self, access: &Access) -> Option<Arc<User>> {
        let is_same =
            |user: &Arc<User>| access.user.as_ref().is_none_or(|(_, known)| known.id() == user.id());
        self.find(access.name()).filter(is_same)
    }

    /// Brings a connection's permissions up to date; returns false if its user was deleted, or its provisional
    /// login was outdated.
    pub(super) fn update_access(&self, session: &mut Session) -> bool {
        let old = &session.access;
        // A client that has not logged in becomes the default user, if that needs no password.
        let is_anonymous = old.user.is_none() && old.provisional.is_none();
        let provisional = match &old.provisional {
            Some(login) => (!self.lease.covers(login.at)).then(|| login.clone()),
            None if is_anonymous => self.unless_leased(DEFAULT_USER, b""),
            None => None,
        };
        let version = self.version();
        let (name, user) = match &old.provisional {
            Some(login) => {
                (&*login.name, self.find(&login.name).filter(|user| user.accepts(&login.password)))
            }
            None => (old.name(), self.user_of(old)),
        };
        let Some(user) = user else { return false };
        if is_anonymous && !user.is_open() {
            session.access = Access::of(None, version);
            return true;
        }
        let is_narrower = |(_, old): &(_, Arc<User>)| !Arc::ptr_eq(old, &user) && !user.includes(old);
        let narrowed_in = if old.user.as_ref().is_some_and(is_narrower) { version } else { old.narrowed_in };
        session.access = Access::of(Some((name.into(), user)), version);
        session.access.narrowed_in = narrowed_in;
        session.access.provisional = provisional;
        true
    }

    /// Checks that a client may call a command with these arguments.
    pub(crate) fn check(
        &self,
        session: &mut Session,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Result<(), RequestError> {
        let Access { version, is_unrestricted, has_all_channels, .. } = session.access;
        let is_allowed = is_unrestricted && (has_all_channels || !spec.flags.has(Flags::PUBSUB));
        if is_allowed && version == self.version() && session.access.provisional.is_none() {
            return Ok(());
        }
        self.check_rules(session, spec, args)
    }

    /// Checks that a client may have the reply to a command that it was allowed at `version`.
    pub(super) fn check_again(
        &self,
        session: &mut Session,
        spec: &CommandSpec,
        args: Args<'_>,
        version: u64,
    ) -> Result<(), RequestError> {
        if version == self.version() {
            return Ok(());
        }
        self.check(session, spec, args)?;
        // The arguments do not show what these have read.
        if spec.traits.has(Traits::SCRIPT.and(Traits::EXECUTES_QUEUE)) && session.access.narrowed_in > version
        {
            return Err(RequestError::NoPermission(
                "The user has lost permissions during the command".into(),
            ));
        }
        Ok(())
    }

    #[cold]
    fn check_rules(
        &self,
        session: &mut Session,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Result<(), RequestError> {
        if spec.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        if !self.are_known() {
            // `PING` is a liveness probe.
            if self.is_unauthenticated(session) && spec.name != "ping" {
                return Err(LOGIN_REQUIRED);
            }
            return if spec.is_diagnostic(args) { Ok(()) } else { Err(Self::not_loaded()) };
        }
        if self.rejects_remote(session) {
            session.close();
            return Err(RequestError::ProtectedMode);
        }
        let is_provisional = session.access.provisional.is_some();
        if (is_provisional || session.access.version != self.version()) && !self.update_access(session) {
            session.close();
            return Err(if is_provisional { LOGIN_REQUIRED } else { USER_REMOVED });
        }
        let (name, user) = session.access.user.as_ref().ok_or(LOGIN_REQUIRED)?;
        let Err(denied) = user.check(spec, args) else {
            return Ok(());
        };
        // As in Redis, an unknown subcommand is a syntax error for every user.
        spec.subcommand(args)?;
        let command = spec.full_name(args);
        // Redis' errors name neither keys nor channels.
        let no_access = |what| RequestError::NoPermission(format!("No permissions to access a {what}"));
        let (reason, object, error) = match denied {
            Denied::Command => {
                let error = format!("User {name} has no permissions to run the '{command}' command");
                ("command", command.as_bytes(), RequestError::NoPermission(error))
            }
            Denied::AllKeys => {
                let error = format!("User {name} may not read all keys (%R~*), which '{command}' requires");
                ("key", &b"*"[..], RequestError::NoPermission(error))
            }
            Denied::Key(position) => ("key", args.get(position), no_access("key")),
            Denied::Channel(position) => ("channel", args.get(position), no_access("channel")),
            Denied::SortOption(option) => (
                "key",
                &b"*"[..],
                invalid!("{option} option of SORT denied due to insufficient ACL permissions."),
            ),
        };
        self.log.record(&session.describe(self.catalog), reason, object, name);
        Err(error)
    }
}
