//! Keeps this node's copy of the users in step with the first group.

use std::{sync::Arc, time::Duration};

use paxos::{Slot, node::Read};

use super::{access::DEFAULT, registry::Snapshot, user::User};
use crate::{
    machine::{Level, operations as op},
    resp::Value,
    server::{Session, Shared, groups::value, pubsub::subscriptions::Kind},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Reads this node's replica, however far behind it is.
const LOCAL: Read = Read::Stale { at_least: Slot::ZERO };
/// Slows down password guessing over HTTP.
const HTTP_FAILURE_DELAY: Duration = Duration::from_millis(200);

/// Polls for changes of the users. Never returns.
pub(in crate::server) async fn watch(shared: &Shared) {
    let mut logged = None;
    loop {
        shared.refresh_users(false).await;
        let users = &shared.users;
        let is_leader = || shared.groups.first().is_some_and(paxos::node::Group::is_leader);
        if users.has_initial_password() && users.revision() == 0 && is_leader() {
            // Stores the initial password. After a failure the next iteration retries.
            let _ = shared.set_user(DEFAULT, &[]).await;
        }
        let warning = shared.open_to_strangers();
        if let Some(warning) = warning.as_ref().filter(|_| warning != logged) {
            tracing::warn!("{warning}");
        }
        logged = warning;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Shared {
    /// A warning if clients need no password although they probably should.
    pub(in crate::server) fn open_to_strangers(&self) -> Option<String> {
        let address = &self.settings.addresses.resp;
        let problem = if !self.users.are_exposed() {
            return None;
        } else if self.users.has_initial_password() {
            "--password-file has no effect because the cluster already stores users: clients need no password"
                .to_owned()
        } else if !self.options.access.protected_mode && !crate::net::is_loopback(address) {
            format!("anyone who can reach {address} has access without a password")
        } else {
            return None;
        };
        Some(format!("{problem}; set one for all nodes with: redis-cli ACL SETUSER default '>SECRET'"))
    }

    /// Reloads the users if they have changed, and disconnects the clients that have lost their access. Unless
    /// `is_linearizable`, it reads the local replica, which may lag. Returns whether the lookup succeeded.
    pub(in crate::server) async fn refresh_users(&self, is_linearizable: bool) -> bool {
        let version = self.users.version();
        let Ok(changed) = self.changed_users(is_linearizable).await else { return false };
        if let Some(snapshot) = changed {
            self.users.install(snapshot);
        }
        if version != self.users.version() {
            self.clients.kill(|session| !self.may_stay_connected(session));
        }
        true
    }

    /// Whether a client's user still exists and is allowed all of the client's subscriptions.
    fn may_stay_connected(&self, session: &Session) -> bool {
        let Some(user) = self.users.user_of(&session.access) else { return false };
        let is_allowed = |kind: &Kind| {
            let names = self.pubsub.names(session.id, *kind);
            names.iter().all(|name| user.may_subscribe(name, *kind == Kind::Pattern))
        };
        !session.line.subscriptions.are_there() || user.has_all_channels() || Kind::ALL.iter().all(is_allowed)
    }

    /// `None` if the users are unchanged.
    async fn changed_users(&self, is_linearizable: bool) -> Result<Option<Snapshot>, String> {
        if self.groups.is_empty() {
            return Ok(Some(Snapshot::default()));
        }
        // After a start the local replica may be outdated or empty, so the first read is linearizable.
        let known = self.users.are_known().then(|| self.users.revision().to_string());
        let read = if is_linearizable || known.is_none() { Read::Linearizable } else { LOCAL };
        self.read_users(read, known.as_deref()).await
    }

    /// `None` if the users are at revision `known`.
    async fn read_users(&self, read: Read, known: Option<&str>) -> Result<Option<Snapshot>, String> {
        let query = self.query(&op::USERS, 0, known.map(str::as_bytes));
        match value(&self.ask(0, read, query).await?) {
            Ok(Value::Array(reply)) => Ok(parse(&reply)),
            Ok(_) => Ok(None),
            Err(_) if self.is_at_first_level(read).await => Ok(Some(Snapshot::default())),
            Err(error) => Err(error),
        }
    }

    /// Cluster version 1 has no users, and rejects the query for them.
    async fn is_at_first_level(&self, read: Read) -> bool {
        let level = self.ask(0, read, self.query(&op::LEVEL, 0, [])).await.and_then(|reply| value(&reply));
        matches!(level, Ok(Value::Integer(level)) if level == i64::from(Level::FIRST.0))
    }

    /// Whether these credentials give access to the HTTP routes that need it: the user must be allowed `INFO`.
    /// A request without credentials counts as the default user's.
    pub(crate) async fn admits_to_http(&self, credentials: Option<(&str, &str)>) -> bool {
        let (name, password) = credentials.unwrap_or((DEFAULT, ""));
        let Some(user) = self.http_user(name).await.filter(|user| user.accepts(password.as_bytes())) else {
            if credentials.is_some() {
                self.users.refused.increment();
                tokio::time::sleep(HTTP_FAILURE_DELAY).await;
            }
            return false;
        };
        user.may_run("info")
    }

    /// Monitoring must work on a node that starts without a majority, so this falls back to the local replica.
    async fn http_user(&self, name: &str) -> Option<Arc<User>> {
        if self.users.are_known() {
            return self.users.find(name);
        }
        let local = if self.groups.is_empty() {
            Snapshot::default()
        } else {
            self.read_users(LOCAL, None).await.ok()??
        };
        self.users.with_default(local).users.remove(name)
    }
}

/// Parses the reply of [`op::USERS`]: the revision, then the name and the rules of each user.
fn parse(reply: &[Value]) -> Option<Snapshot> {
    let [Value::Integer(revision), users @ ..] = reply else { return None };
    let users = users.as_chunks().0.iter().map(|[name, rules]: &[Value; 2]| {
        let name = name.to_text();
        let user = User::from_stored(&name, &rules.to_text());
        (name, Arc::new(user))
    });
    Some(Snapshot { revision: u64::try_from(*revision).ok()?, users: users.collect() })
}
