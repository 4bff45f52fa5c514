//! This node's copy of the users, against which it authenticates clients and checks their commands.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc, Mutex, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use paxos::metrics::Counter;

use super::{
    access::{Access, DEFAULT},
    log::Log,
    user::{User, command_name},
};
use crate::{
    commands::Flags,
    machine::Denied,
    resp::Args,
    server::{Secret, Session, commands::COMMANDS},
};

/// The longest delay of a login after failed ones from the same address.
const MAX_LOGIN_DELAY: Duration = Duration::from_secs(1);
/// Failed logins are counted for at most this many addresses.
const MAX_FAILING_ADDRESSES: usize = 10_000;

/// Answered without authentication until the users are loaded, which needs a majority: these commands touch
/// no data, and show an operator why the node is stuck.
const DIAGNOSTIC_COMMANDS: [&str; 7] = ["command", "echo", "info", "kv.status", "ping", "role", "time"];

/// The error for remote clients in protected mode.
pub(in crate::server) const PROTECTED: &str = "DENIED this node runs in protected mode and the default user has no \
    password, so only local clients are accepted. Set a password from the node's own machine (ACL SETUSER default \
    '>secret'), or start the nodes without --protected-mode";

/// The users as this node knows them, and its record of denied access.
#[derive(Debug, Default)]
pub(in crate::server) struct Users {
    /// Incremented under the write lock of `current` whenever that changes; 0 until the users are loaded.
    version: AtomicU64,
    current: RwLock<Snapshot>,
    /// Failed logins since the last successful one.
    failures: Mutex<BTreeMap<IpAddr, u32>>,
    pub(in crate::server) log: Log,
    /// Counts failed logins.
    pub(in crate::server) refused: Counter,
    /// The default user with the password of `--password-file`, in force until the cluster stores a user.
    initial: Option<Arc<User>>,
    protected_mode: bool,
}

/// All users at one revision.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct Snapshot {
    /// 0 if the cluster has never stored a user.
    pub(in crate::server) revision: u64,
    pub(in crate::server) users: BTreeMap<String, Arc<User>>,
}

impl Users {
    /// `password`, unless empty, is that of the default user of a new cluster.
    pub(in crate::server) fn new(password: &Secret, protected_mode: bool) -> Self {
        let initial = (!password.0.is_empty()).then(|| Arc::new(User::initial(Some(&password.0))));
        Self { initial, protected_mode, ..Self::default() }
    }

    fn read(&self) -> RwLockReadGuard<'_, Snapshot> {
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::server) fn snapshot(&self) -> Snapshot {
        self.read().clone()
    }

    pub(super) fn revision(&self) -> u64 {
        self.read().revision
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Relaxed)
    }

    pub(super) fn find(&self, name: &str) -> Option<Arc<User>> {
        self.read().users.get(name).cloned()
    }

    /// Adopts `snapshot` unless it is outdated: concurrent refreshes can finish in any order.
    pub(super) fn install(&self, snapshot: Snapshot) {
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        if self.are_known() && snapshot.revision <= current.revision {
            return;
        }
        *current = self.with_default(snapshot);
        self.version.fetch_add(1, Relaxed);
    }

    /// Adds the default user if the cluster has not stored it.
    pub(super) fn with_default(&self, mut snapshot: Snapshot) -> Snapshot {
        let initial = self.initial.clone().filter(|_| snapshot.revision == 0);
        let default = || initial.unwrap_or_else(|| Arc::new(User::initial(None)));
        snapshot.users.entry(DEFAULT.into()).or_insert_with(default);
        snapshot
    }

    /// Whether the users have been loaded since the node started.
    pub(in crate::server) fn are_known(&self) -> bool {
        self.version() > 0
    }

    /// Waits until the users are loaded, at most for `timeout`.
    pub(in crate::server) async fn become_known(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while !self.are_known() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Whether the node was started with `--password-file`.
    pub(super) const fn has_initial_password(&self) -> bool {
        self.initial.is_some()
    }

    /// Whether clients are the default user without a password.
    pub(in crate::server) fn are_open(&self) -> bool {
        self.find(DEFAULT).is_some_and(|user| user.is_open())
    }

    /// Whether clients can read, write or administer without a password.
    pub(super) fn are_exposed(&self) -> bool {
        self.find(DEFAULT).is_some_and(|user| user.is_open() && user.is_privileged())
    }

    /// Whether protected mode rejects new remote clients.
    pub(in crate::server) fn are_protected(&self) -> bool {
        self.protected_mode && self.are_exposed()
    }

    /// Whether protected mode would have rejected this client, had the users been loaded when it connected.
    fn rejects_remote(&self, session: &Session) -> bool {
        !session.is_local && session.access.version == 0 && self.are_protected()
    }

    /// Whether these credentials are valid.
    pub(in crate::server) fn admit(&self, name: &str, password: &[u8]) -> bool {
        self.find(name).is_some_and(|user| user.accepts(password))
    }

    /// Authenticates the connection; returns whether the credentials are valid.
    pub(in crate::server) fn authenticate(&self, session: &mut Session, name: &str, password: &[u8]) -> bool {
        let version = self.version();
        let user = self.find(name).filter(|user| user.accepts(password) && !self.rejects_remote(session));
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(user) = user {
            failures.remove(&session.peer.ip());
            session.access = Access::of(Some((name.into(), user)), version);
            return true;
        }
        let count = failures.entry(session.peer.ip()).or_default();
        *count = count.saturating_add(1);
        if failures.len() > MAX_FAILING_ADDRESSES {
            failures.pop_first();
        }
        drop(failures);
        self.refused.increment();
        self.log.record(session, "auth", b"AUTH", name);
        false
    }

    /// Whether the connection has yet to authenticate.
    pub(in crate::server) fn are_closed_to(&self, session: &mut Session) -> bool {
        self.are_known()
            && (self.rejects_remote(session) || !self.update_access(session) || session.access.user.is_none())
    }

    /// How long the next login from this client's address has to wait.
    pub(in crate::server) fn delay(&self, session: &Session) -> Duration {
        let failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let backoff = |count: &u32| Duration::from_millis(5 << count.min(&10)).min(MAX_LOGIN_DELAY);
        failures.get(&session.peer.ip()).map_or(Duration::ZERO, backoff)
    }

    /// The current definition of a connection's user; `None` if that user was deleted.
    pub(super) fn user_of(&self, access: &Access) -> Option<Arc<User>> {
        let is_same =
            |user: &Arc<User>| access.user.as_ref().is_none_or(|(_, known)| known.id() == user.id());
        self.find(access.name()).filter(is_same)
    }

    /// Brings a connection's permissions up to date; returns false if its user was deleted.
    fn update_access(&self, session: &mut Session) -> bool {
        let version = self.version();
        let Some(user) = self.user_of(&session.access) else { return false };
        let is_authenticated = session.access.user.is_some() || user.is_open();
        session.access = Access::of(is_authenticated.then(|| (session.access.name().into(), user)), version);
        true
    }

    /// Checks a client's call of the command at `index` in [`COMMANDS`]; the error is the reply.
    pub(in crate::server) fn check(
        &self,
        session: &mut Session,
        index: usize,
        args: Args<'_>,
    ) -> Result<(), String> {
        let Access { version, is_unrestricted, has_all_channels, .. } = session.access;
        let is_allowed = is_unrestricted && (has_all_channels || !COMMANDS[index].flags.has(Flags::PUBSUB));
        if is_allowed && version == self.version() {
            return Ok(());
        }
        self.check_rules(session, index, args)
    }

    #[cold]
    fn check_rules(&self, session: &mut Session, index: usize, args: Args<'_>) -> Result<(), String> {
        let row = &COMMANDS[index];
        if row.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        if !self.are_known() {
            if DIAGNOSTIC_COMMANDS.contains(&row.name) {
                return Ok(());
            }
            return Err("LOADING this node has not loaded its users yet".into());
        }
        if self.rejects_remote(session) {
            session.close = true;
            return Err(PROTECTED.into());
        }
        if session.access.version != self.version() && !self.update_access(session) {
            session.close = true;
            return Err("NOAUTH this user has been removed".into());
        }
        let Some((name, user)) = &session.access.user else {
            return Err("NOAUTH Authentication required.".into());
        };
        let Err(denied) = user.check(index, args) else {
            return Ok(());
        };
        // As in Redis, an unknown subcommand is a syntax error for every user.
        row.check_subcommand(args)?;
        let command = command_name(index, args);
        match denied {
            Denied::Command => self.log.record(session, "command", command.as_bytes(), name),
            Denied::Key(position) => self.log.record(session, "key", args.get(position), name),
            Denied::Channel(position) => self.log.record(session, "channel", args.get(position), name),
            Denied::SortOption(_) => self.log.record(session, "key", b"*", name),
        }
        Err(denied.error("NOPERM", name, &command))
    }
}

#[cfg(test)]
mod tests;
