//! The connections beyond `maxclients` that are kept for operators and backups.
//!
//! Only its commands show who a client is. A connection in the reserve may therefore log in, and run the commands of
//! operators. At any other command, after a short time without one, or in favor of a newer connection, it gets the error that
//! Redis sends at its limit.

use std::{
    future::{Pending, pending},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::Abortable;
use paxos::alarm::AlarmKind;
use paxos_transports::internal::{Evictable, Ticket};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::context::Env;
use crate::{
    net::ListenerKind,
    resp::{Args, is},
};

pub(crate) const RESERVED_CONNECTIONS: usize = 16;
/// For the TLS handshake, the login and the first command.
const GREETING_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A backup's client asks for the next chunk only when it has received and stored the previous one.
const BACKUP_TIMEOUT: Duration = Duration::from_mins(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The alarm ends after this long without a refusal.
const ALARM_DURATION: Duration = Duration::from_secs(10);

/// What a command means for a connection in the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Login,
    /// The command line confirms a TLS handshake with `PING`, and ignores the reply. It gets the error, but stays connected.
    Probe,
    Administration,
    Other,
}

impl Purpose {
    /// Omits `INFO` and `CONFIG GET`, with which libraries open their connections.
    pub(super) fn of(args: Args<'_>, listener: ListenerKind) -> Self {
        const COMMANDS: [&str; 8] = [
            "KV.BACKUP",
            "KV.LEADER",
            "KV.MEMBER",
            "KV.PLACEMENT",
            "KV.SKIP",
            "KV.SNAPSHOT",
            "KV.STATUS",
            "SLOWLOG",
        ];
        const SUBCOMMANDS: [(&str, &str); 3] = [("CLIENT", "KILL"), ("CLIENT", "LIST"), ("CONFIG", "SET")];
        let name = args.get(0);
        if is(name, "AUTH") {
            Self::Login
        } else if is(name, "PING") && listener == ListenerKind::Tls {
            Self::Probe
        } else if COMMANDS.iter().any(|command| is(name, command))
            || SUBCOMMANDS.iter().any(|(command, part)| is(name, command) && is(args.get(1), part))
        {
            Self::Administration
        } else {
            Self::Other
        }
    }
}

/// One connection's claim on the reserve.
pub(super) struct Claim {
    refusals: Arc<Refusals>,
    ticket: Ticket,
    phase: Mutex<Phase>,
}

#[derive(Clone, Copy)]
enum Phase {
    /// It has run no command of an operator, and a newer connection may replace it.
    Unknown {
        deadline: Instant,
    },
    Executing,
    Idle {
        deadline: Instant,
    },
    Refused,
}

/// Completes when a newer connection needs the place.
pub(super) type Eviction = Abortable<Pending<()>>;

impl Claim {
    pub(super) fn new(unknown: &Evictable, peer: IpAddr, refusals: Arc<Refusals>) -> (Self, Eviction) {
        let mut issued = None;
        let eviction = unknown.add(peer, |ticket| {
            issued = Some(ticket);
            pending()
        });
        let ticket = issued.expect("`add` has called the closure");
        let phase = Mutex::new(Phase::Unknown { deadline: Instant::now() + GREETING_TIMEOUT });
        (Self { refusals, ticket, phase }, eviction)
    }

    /// A client that is logged in has sent a command of an operator.
    pub(super) fn begin_command(&self) {
        self.ticket.protect();
        *self.phase() = Phase::Executing;
    }

    pub(super) fn end_commands(&self, is_reading_backup: bool) {
        let mut phase = self.phase();
        if let Phase::Executing = *phase {
            let limit = if is_reading_backup { BACKUP_TIMEOUT } else { IDLE_TIMEOUT };
            *phase = Phase::Idle { deadline: Instant::now() + limit };
        }
    }

    /// Counts the client as refused, unless it is an operator's or has been counted.
    pub(super) fn refuse(&self, env: Env<'_>) {
        if let Phase::Unknown { .. } = std::mem::replace(&mut *self.phase(), Phase::Refused) {
            self.refusals.count(env);
        }
    }

    /// Completes when the connection must be closed.
    pub(super) async fn lost(&self, eviction: Eviction) {
        let expired = async {
            let mut refused_at = None;
            loop {
                let phase = *self.phase();
                let deadline = match phase {
                    Phase::Unknown { deadline } | Phase::Idle { deadline } => Some(deadline),
                    Phase::Executing => None,
                    Phase::Refused => Some(*refused_at.get_or_insert_with(Instant::now) + GREETING_TIMEOUT),
                };
                if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                    return;
                }
                sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            _ = eviction => {}
            () = expired => {}
        }
    }

    fn phase(&self) -> MutexGuard<'_, Phase> {
        self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The clients that the limit has turned away.
#[derive(Debug, Default)]
pub(super) struct Refusals(Notify);

impl Refusals {
    pub(super) fn count(&self, env: Env<'_>) {
        env.services.metrics.refused_clients.increment();
        self.0.notify_one();
    }

    /// Keeps the alarm up to date. Never returns.
    pub(super) async fn report(&self, env: Env<'_>) {
        let set = |text| env.cluster.peers.node().map(|node| node.alarms().set(AlarmKind::ClientLimit, text));
        loop {
            self.0.notified().await;
            loop {
                set(Some(format!(
                    "clients are being refused at the limit of {} connections (--max-clients); find their source with \
                     CLIENT LIST, or raise the limit with CONFIG SET maxclients, and the limit of open files if needed",
                    env.services.tuning.client_limit()
                )));
                if timeout(ALARM_DURATION, self.0.notified()).await.is_err() {
                    break;
                }
            }
            set(None);
        }
    }
}
