//! Who may do what.
//!
//! The first group keeps the users; each node has a copy, at most [`PERIOD`] old, and judges its clients' commands by it. While
//! there are no users everybody is `default`, who may do everything.

pub(in crate::server) mod access;
mod categories;
mod channels;
mod password;
mod rules;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use paxos::{Slot, metrics::Counter, node::Read};

use self::access::Access;
pub(super) use self::{
    access::DEFAULT,
    categories::{ALL as CATEGORIES, member as category, of as categories_of},
    rules::{Denied, Selector, User, with_whole_parentheses},
};
use crate::{
    commands::Flags,
    machine::{Level, operations as op},
    resp::{Args, Value},
    server::{Secret, Session, Shared, groups::value, pubsub::subscriptions::Kind},
};

/// How often a node looks whether users have changed.
const PERIOD: Duration = Duration::from_millis(100);
/// As far as this node has got.
const HERE: Read = Read::Stale { at_least: Slot::ZERO };
/// How many refusals are remembered.
const MAX_LOG_ENTRIES: usize = 128;
/// Refusals that are alike count as one for so long.
const ALIKE_FOR: Duration = Duration::from_mins(1);
/// After a wrong password the next one from there is answered later, up to so much.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// How long a wrong password takes over HTTP.
const HTTP_DELAY: Duration = Duration::from_millis(200);

/// What a node answers while it does not know who there is: it changes nothing, and helps to find out why.
const TOLD_TO_ALL: [&str; 7] = ["command", "echo", "info", "kv.status", "ping", "role", "time"];

/// What clients from other machines are told in protected mode.
pub(in crate::server) const PROTECTED: &str = "DENIED this node runs in protected mode: as long as everybody may do everything it \
    serves clients on its own machine only. Create a user there, as in ACL SETUSER default '>secret', or start the nodes without \
    --protected-mode";

/// What a node knows of the users, and of those who had to be turned away.
#[derive(Debug, Default)]
pub(in crate::server) struct Users {
    /// Changes with `known`; 0 while nothing is known.
    version: AtomicU64,
    known: RwLock<Known>,
    log: Mutex<VecDeque<Refusal>>,
    entries: AtomicU64,
    /// Wrong passwords since the last right one, for each address that they came from.
    failures: Mutex<BTreeMap<std::net::IpAddr, u32>>,
    pub(in crate::server) refused: Counter,
    /// Who the default user is while the cluster has not stored one.
    first: Option<Arc<User>>,
    protected_mode: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    /// Of the replicated state; 0 while it has stored no user.
    pub(super) revision: u64,
    pub(super) users: BTreeMap<String, Arc<User>>,
}

/// Why somebody was turned away, as `ACL LOG` tells it.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub(super) id: u64,
    pub(super) count: u64,
    pub(super) reason: &'static str,
    pub(super) context: &'static str,
    pub(super) object: String,
    pub(super) username: String,
    pub(super) client: String,
    pub(super) first: SystemTime,
    pub(super) last: Instant,
    pub(super) updated: SystemTime,
}

impl Users {
    /// With the password of the default user of a new cluster, if there is one.
    pub(in crate::server) fn new(password: &Secret, protected_mode: bool) -> Self {
        let first = || {
            let mut user = User::open();
            user.apply(&format!(">{}", password.0)).ok()?;
            Some(Arc::new(user))
        };
        Self { first: if password.0.is_empty() { None } else { first() }, protected_mode, ..Self::default() }
    }

    pub(super) fn known(&self) -> Known {
        self.known.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn find(&self, name: &str) -> Option<Arc<User>> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).users.get(name).cloned()
    }

    /// Takes over what the group has told: `None` if nothing has changed.
    fn learn(&self, told: Option<Known>) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(told) = told {
            *known = self.with_default(told);
        } else if self.version.load(Relaxed) > 0 {
            return;
        }
        self.version.fetch_add(1, Relaxed);
    }

    /// These users, and the default one if the cluster has not stored it.
    fn with_default(&self, mut told: Known) -> Known {
        let first = self.first.clone().filter(|_| told.revision == 0);
        told.users.entry(DEFAULT.into()).or_insert_with(|| first.unwrap_or_else(|| Arc::new(User::open())));
        told
    }

    /// Whether new clients from other machines are turned away.
    pub(in crate::server) fn are_protected(&self) -> bool {
        self.protected_mode && self.are_open()
    }

    /// Whether a client would have been turned away, had the users been known when it connected.
    fn keep_out(&self, session: &Session) -> bool {
        !session.is_local && session.access.version == 0 && self.are_protected()
    }

    /// Whether it is known who there is.
    pub(in crate::server) fn are_known(&self) -> bool {
        self.version.load(Relaxed) > 0
    }

    /// Waits until it is known who there is: a node that was just started asks the others.
    pub(in crate::server) async fn become_known(&self, patience: Duration) {
        let until = Instant::now() + patience;
        while !self.are_known() && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Whether the default user of a new cluster is still to be stored.
    fn are_to_be_founded(&self) -> bool {
        self.first.is_some() && self.known.read().unwrap_or_else(PoisonError::into_inner).revision == 0
    }

    /// Whether whoever connects may do everything.
    pub(in crate::server) fn are_open(&self) -> bool {
        self.find(DEFAULT).is_some_and(|user| user.is_open() && user.may_do_all())
    }

    /// Whether this is the password of a user.
    pub(in crate::server) fn admit(&self, name: &str, password: &[u8]) -> bool {
        self.find(name).is_some_and(|user| user.admits(password))
    }

    /// Whether this is the password of a user, who the connection is from now on.
    pub(in crate::server) fn authenticate(&self, session: &mut Session, name: &str, password: &[u8]) -> bool {
        let version = self.version.load(Relaxed);
        let user = self.find(name).filter(|user| user.admits(password) && !self.keep_out(session));
        let is_right = user.is_some();
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(user) = user {
            failures.remove(&session.peer.ip());
            session.access = Access::of(Some((name.into(), user)), version);
        } else {
            *failures.entry(session.peer.ip()).or_default() += 1;
            // Whoever comes from very many addresses has others forgotten.
            while failures.len() > 10_000 {
                failures.pop_first();
            }
            drop(failures);
            self.refused.increment();
            self.note(session, "auth", "toplevel", "AUTH", name);
        }
        is_right
    }

    /// Whether a connection is nobody yet who may do anything.
    pub(in crate::server) fn are_closed_to(&self, session: &mut Session) -> bool {
        self.are_known()
            && (self.keep_out(session) || !self.refresh(session) || session.access.user.is_none())
    }

    /// How long the next attempt from there has to wait.
    pub(in crate::server) fn delay(&self, session: &Session) -> Duration {
        let failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let count = failures.get(&session.peer.ip()).copied().unwrap_or_default();
        let delay = Duration::from_millis(5) * 2_u32.saturating_pow(count.min(10));
        if count == 0 { Duration::ZERO } else { delay.min(MAX_DELAY) }
    }

    /// Brings a connection's rights up to what is known; false if its user is gone.
    fn refresh(&self, session: &mut Session) -> bool {
        let version = self.version.load(Relaxed);
        let user = match &session.access.user {
            Some((name, _)) => match self.find(name) {
                Some(user) => Some((name.clone(), user)),
                None => return false,
            },
            None => self.find(DEFAULT).filter(|user| user.is_open()).map(|user| (DEFAULT.into(), user)),
        };
        session.access = Access::of(user, version);
        true
    }

    /// Whether a client may run a command; else the error that it is told.
    pub(in crate::server) fn check(
        &self,
        session: &mut Session,
        index: usize,
        args: Args<'_>,
    ) -> Result<(), String> {
        let Access { version, may_do_all, may_say_all, .. } = session.access;
        let may_do_it = may_do_all && (may_say_all || !super::COMMANDS[index].flags.has(Flags::PUBSUB));
        if may_do_it && version == self.version.load(Relaxed) {
            return Ok(());
        }
        self.check_closely(session, index, args, "toplevel")
    }

    #[cold]
    fn check_closely(
        &self,
        session: &mut Session,
        index: usize,
        args: Args<'_>,
        context: &'static str,
    ) -> Result<(), String> {
        let row = &super::COMMANDS[index];
        if ["auth", "hello", "quit", "reset"].contains(&row.name) {
            return Ok(());
        }
        if !self.are_known() {
            let is_harmless = TOLD_TO_ALL.contains(&row.name);
            let told = "LOADING this node does not know yet who may use it";
            return if is_harmless { Ok(()) } else { Err(told.into()) };
        }
        if self.keep_out(session) {
            session.close = true;
            return Err(PROTECTED.into());
        }
        if session.access.version != self.version.load(Relaxed) && !self.refresh(session) {
            session.close = true;
            return Err("NOAUTH this user has been removed".into());
        }
        let Some((name, user)) = session.access.user.clone() else {
            return Err("NOAUTH Authentication required.".into());
        };
        let Err(denied) = user.allows(index, args) else {
            return Ok(());
        };
        let (reason, object, told) = match denied {
            Denied::Command(command) => {
                let told = format!("NOPERM User {name} has no permissions to run the '{command}' command");
                ("command", command, told)
            }
            Denied::Key(key) => (
                "key",
                String::from_utf8_lossy(&key).into_owned(),
                "NOPERM No permissions to access a key".to_owned(),
            ),
            Denied::Channel(channel) => (
                "channel",
                String::from_utf8_lossy(&channel).into_owned(),
                "NOPERM No permissions to access a channel".to_owned(),
            ),
        };
        self.note(session, reason, context, &object, &name);
        Err(told)
    }

    fn note(
        &self,
        session: &Session,
        reason: &'static str,
        context: &'static str,
        object: &str,
        username: &str,
    ) {
        let client = super::client::describe(session);
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, time) = (Instant::now(), SystemTime::now());
        let is_alike = |entry: &&mut Refusal| {
            (entry.reason, entry.context, &entry.object[..], &entry.username[..])
                == (reason, context, object, username)
                && entry.last.elapsed() < ALIKE_FOR
        };
        if let Some(entry) = log.iter_mut().find(is_alike) {
            (entry.count, entry.last, entry.updated, entry.client) = (entry.count + 1, now, time, client);
            return;
        }
        let id = self.entries.fetch_add(1, Relaxed);
        let object = super::super::texts::shown(object.as_bytes());
        log.push_front(Refusal {
            id,
            count: 1,
            reason,
            context,
            object,
            username: super::super::texts::shown(username.as_bytes()),
            client: client.trim_end().into(),
            first: time,
            last: now,
            updated: time,
        });
        log.truncate(MAX_LOG_ENTRIES);
    }

    /// The newest refusals first.
    pub(super) fn log(&self, most: usize) -> Vec<Refusal> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).iter().take(most).cloned().collect()
    }

    pub(super) fn forget_log(&self) {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

impl Shared {
    /// Whether this user, with this password, may see what HTTP tells; nobody is the default user.
    pub(crate) async fn admits_to_http(&self, given: Option<(&str, &str)>) -> bool {
        let (name, password) = given.unwrap_or((DEFAULT, ""));
        let user = if self.users.are_known() {
            self.users.find(name)
        } else {
            self.users_here().await.users.remove(name)
        };
        let Some(user) = user.filter(|user| user.admits(password.as_bytes())) else {
            if given.is_some() {
                self.users.refused.increment();
                tokio::time::sleep(HTTP_DELAY).await;
            }
            return false;
        };
        user.may_run("info")
    }

    /// The users as this node's replica has them, however old that is: all there is to go by without a majority.
    async fn users_here(&self) -> Known {
        let mut told = None;
        if !self.groups.is_empty()
            && let Ok(reply) = self.ask(0, HERE, self.query(&op::USERS, 0, [])).await
            && let Ok(Value::Array(users)) = value(&reply)
        {
            told = read(&users);
        }
        self.users.with_default(told.unwrap_or_default())
    }
}

/// Milliseconds since 1970.
pub(super) fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Keeps this node's copy of the users fresh. Never ends.
pub(in crate::server) async fn watch(shared: &Shared) {
    let mut is_told = false;
    loop {
        shared.refresh_users(false).await;
        if shared.users.are_to_be_founded()
            && shared.groups.first().is_some_and(paxos::node::Group::is_leader)
        {
            let _ = shared.set_user(DEFAULT, &[]).await;
        }
        let open = shared.open_to_strangers();
        if let Some(told) = open.as_ref().filter(|_| !is_told) {
            tracing::warn!("{told}");
        }
        is_told = open.is_some();
        tokio::time::sleep(PERIOD).await;
    }
}

impl Shared {
    /// What an operator should know if everybody who reaches this node may do everything.
    pub(in crate::server) fn open_to_strangers(&self) -> Option<String> {
        let address = &self.settings.addresses.resp;
        let is_open = self.users.are_open() && !self.options.access.protected_mode;
        (is_open && !crate::is_loopback(address)).then(|| {
            format!(
                "whoever reaches {address} may read and change everything; to ask for a password: redis-cli ACL SETUSER \
                 default '>SECRET', once for all nodes"
            )
        })
    }

    /// Looks whether the users have changed: here, which may be a moment behind, or by asking the others. Returns whether
    /// the lookup succeeded.
    pub(in crate::server) async fn refresh_users(&self, asks_others: bool) -> bool {
        let version = self.users.version.load(Relaxed);
        let succeeded = self.learn_users(asks_others).await;
        if version != self.users.version.load(Relaxed) {
            self.clients.kill(|session| !self.may_stay(session));
        }
        succeeded
    }

    /// Whether a client's user is still there, and may listen to all that the client listens to.
    fn may_stay(&self, session: &Session) -> bool {
        let may = |user: &User, kind| {
            self.pubsub
                .names(session.id, kind)
                .iter()
                .all(|name| user.may_listen(kind == Kind::Pattern, name))
        };
        self.users.find(session.access.name()).is_some_and(|user| {
            !session.line.subscriptions.are_there()
                || user.may_say_all()
                || Kind::ALL.iter().all(|kind| may(&user, *kind))
        })
    }

    async fn learn_users(&self, asks_others: bool) -> bool {
        if self.groups.is_empty() {
            self.users.learn(Some(Known::default()));
            return true;
        }
        let known = self.users.known();
        let (revision, is_first) = (known.revision.to_string(), !self.users.are_known());
        // What lies here may be old when a node is started, or nothing at all: the first look asks the others.
        let present = |read| async move {
            let operands = [revision.as_bytes()];
            let query =
                self.query(&op::USERS, 0, if is_first { &operands[..0] } else { &operands }.iter().copied());
            self.ask(0, read, query).await.and_then(|reply| value(&reply))
        };
        match present(if is_first || asks_others { Read::Linearizable } else { HERE }).await {
            Ok(Value::Array(told)) => self.users.learn(read(&told)),
            // The first level knows no users.
            Err(_) if self.knows_no_users().await => self.users.learn(Some(Known::default())),
            Ok(_) => {}
            Err(_) => return false,
        }
        true
    }

    async fn knows_no_users(&self) -> bool {
        let query = self.query(&op::LEVEL, 0, []);
        let level = self.ask(0, Read::Linearizable, query).await.and_then(|reply| value(&reply));
        matches!(level, Ok(Value::Integer(level)) if level == i64::from(Level::FIRST.0))
    }
}

fn read(told: &[Value]) -> Option<Known> {
    let [Value::Integer(revision), users @ ..] = told else { return None };
    let user = |pair: &[Value]| match pair {
        [name, rules] => Some((name.to_text(), Arc::new(User::read(&rules.to_text())))),
        _ => None,
    };
    Some(Known {
        revision: u64::try_from(*revision).ok()?,
        users: users.chunks(2).filter_map(user).collect(),
    })
}

#[cfg(test)]
mod tests;
