//! This node's copy of the users, against which it authenticates clients and checks their commands.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use kvstore_engine::{Flags, acl::Denied};
use paxos::metrics::Counter;
use tokio::time::Instant;

use super::{
    log::Log,
    throttle::{Delays, Throttle},
};
use crate::{
    coordinator::{RequestError, invalid},
    net::{Login, Secret},
    resp::Args,
    services::{
        acl::{Access, DEFAULT_USER, User},
        catalog::{Catalog, CommandSpec},
        clients::Session,
    },
    settings::Tuned,
};

/// The user of `--monitor-password-file`. It is never stored, so it needs no majority and is in no backup.
const MONITOR_USER: &str = "(monitor)";

/// The users as this node knows them, and its record of denied access.
#[derive(Debug)]
pub(crate) struct Users {
    pub(crate) catalog: &'static Catalog,
    /// Incremented under the write lock of `current` whenever that changes; 0 until the users are loaded.
    version: AtomicU64,
    current: RwLock<Snapshot>,
    throttle: Mutex<Throttle>,
    pub(crate) log: Log,
    pub(crate) failed_logins: Counter,
    /// The default user with the password of `--password-file`, in force until the cluster stores a user.
    initial: Option<Arc<User>>,
    initial_password: Secret,
    /// [`MONITOR_USER`], if the node has that flag.
    monitor: OnceLock<Arc<User>>,
    pub(crate) protected_mode: bool,
}

/// All users at one revision.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    /// 0 if the cluster has never stored a user.
    pub(crate) revision: u64,
    pub(crate) users: BTreeMap<String, Arc<User>>,
}

impl Users {
    /// `password`, unless empty, is that of the default user of a new cluster.
    pub(crate) fn new(
        catalog: &'static Catalog,
        password: &Secret,
        protected_mode: bool,
        log_entries: Tuned,
    ) -> Self {
        let initial = (!password.0.is_empty()).then(|| Arc::new(User::initial(catalog, Some(&password.0))));
        Self {
            catalog,
            version: AtomicU64::default(),
            current: RwLock::default(),
            throttle: Mutex::default(),
            log: Log::new(log_entries),
            failed_logins: Counter::default(),
            initial,
            initial_password: password.clone(),
            monitor: OnceLock::new(),
            protected_mode,
        }
    }

    /// Adds the user of `--monitor-password-file`.
    pub(crate) fn add_monitor(&self, password: &Secret) {
        self.monitor.get_or_init(|| {
            let mut user = User::initial(self.catalog, Some(&password.0));
            for rule in ["resetkeys", "resetchannels", "-@all", "+info", "+kv.status"] {
                user.apply(rule).expect("the rule is valid");
            }
            Arc::new(user)
        });
    }

    /// The user of `--monitor-password-file`, if `name` is its name.
    pub(crate) fn monitor(&self, name: &str) -> Option<Arc<User>> {
        self.monitor.get().filter(|_| name == MONITOR_USER).cloned()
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

    fn read(&self) -> RwLockReadGuard<'_, Snapshot> {
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.read().clone()
    }

    pub(crate) fn revision(&self) -> u64 {
        self.read().revision
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Relaxed)
    }

    pub(crate) fn find(&self, name: &str) -> Option<Arc<User>> {
        self.monitor(name).or_else(|| self.read().users.get(name).cloned())
    }

    /// Adopts `snapshot` unless it is outdated: concurrent refreshes can finish in any order.
    pub(crate) fn install(&self, snapshot: Snapshot) {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        if self.are_known() && snapshot.revision <= current.revision {
            return;
        }
        *current = self.with_default(snapshot);
        self.version.fetch_add(1, Relaxed);
    }

    /// Adds the default user if the cluster has not stored it.
    pub(crate) fn with_default(&self, mut snapshot: Snapshot) -> Snapshot {
        let initial = self.initial.clone().filter(|_| snapshot.revision == 0);
        let default = || initial.unwrap_or_else(|| Arc::new(User::initial(self.catalog, None)));
        snapshot.users.entry(DEFAULT_USER.into()).or_insert_with(default);
        snapshot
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

    /// Whether the node was started with `--password-file`.
    pub(crate) const fn has_initial_password(&self) -> bool {
        self.initial.is_some()
    }

    /// Whether the node was started with a `--password-file` that the default user does not accept.
    pub(crate) fn is_password_file_stale(&self) -> bool {
        let rejects = |user: Arc<User>| !user.accepts(self.initial_password.0.as_bytes());
        self.has_initial_password() && self.find(DEFAULT_USER).is_some_and(rejects)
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
        let version = self.version();
        let user = self.find(name).filter(|user| user.accepts(password) && !self.rejects_remote(session));
        let mut throttle = self.throttle.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(user) = user {
            throttle.record_success(session.endpoints.peer.ip());
            session.access = Access::of(Some((name.into(), user)), version);
            return true;
        }
        throttle.record_failure(session.endpoints.peer.ip(), name, password);
        drop(throttle);
        self.failed_logins.increment();
        self.log.record(&session.describe(self.catalog), "auth", b"AUTH", name);
        false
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
        if self.are_known() { !self.default_needs_no_password() } else { self.has_initial_password() }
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
    fn update_access(&self, session: &mut Session) -> bool {
        let version = self.version();
        if let Some(Login { user: name, secret }) = &session.access.provisional {
            let Some(user) = self.find(name).filter(|user| user.accepts(secret.0.as_bytes())) else {
                return false;
            };
            session.access = Access::of(Some((name.clone(), user)), version);
        }
        let Some(user) = self.user_of(&session.access) else { return false };
        let is_authenticated = session.access.user.is_some() || user.is_open();
        session.access = Access::of(is_authenticated.then(|| (session.access.name().into(), user)), version);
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
        if is_allowed && version == self.version() {
            return Ok(());
        }
        self.check_rules(session, spec, args)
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
            return if spec.is_diagnostic(args) { Ok(()) } else { Err(Self::not_loaded()) };
        }
        if self.rejects_remote(session) {
            session.close();
            return Err(RequestError::ProtectedMode);
        }
        if session.access.version != self.version() && !self.update_access(session) {
            session.close();
            return Err(RequestError::NoAuth("this user has been removed"));
        }
        let (name, user) =
            session.access.user.as_ref().ok_or(RequestError::NoAuth("Authentication required."))?;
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
