//! The kinds of alarms.

/// How urgent an [`AlarmKind`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Severity {
    /// Expected during a start, a rebuild or an upgrade. It is a problem only if it lasts.
    Notice,
    /// Needs attention soon.
    Warning,
    /// Data or availability is at risk now.
    Critical,
}

impl Severity {
    /// The value of the label `severity`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])+ $kind:ident = $name:literal, $severity:ident;)*) => {
        /// What an [`Alarm`](super::Alarm) is about. Lists of alarms are in this order, which puts causes before their effects.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum AlarmKind {
            $($(#[$doc])+ $kind,)*
        }

        impl AlarmKind {
            /// Every kind of this release.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Its name in logs, metrics and JSON, which never changes.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            /// How urgent it is.
            pub const fn severity(self) -> Severity {
                match self {
                    $(Self::$kind => Severity::$severity,)*
                }
            }
        }
    };
}

kinds! {
    /// The replica is quarantined.
    Quarantined = "quarantined", Critical;
    /// The replica has halted.
    Halted = "halted", Critical;
    /// Files of the node have vanished, so the replica does not vote. For the whole node: a small file cannot be written.
    DirectoryLost = "directory_lost", Critical;
    /// The node runs on a copy of its files, so the replica waits for the other voters.
    Copied = "copied", Warning;
    /// The state machine is paused before a command.
    Paused = "paused", Critical;
    /// A command makes `apply` fail, and can be skipped.
    PoisonCommand = "poison_command", Critical;
    /// One call of `apply` has taken more than 10 s so far.
    ApplyStalled = "apply_stalled", Critical;
    /// The state machine waits for something local, such as free space.
    Waiting = "waiting", Critical;
    /// Writes to the log do not complete.
    DiskStalled = "disk_stalled", Critical;
    /// Snapshots cannot be saved or restored, so the log grows.
    SnapshotsFail = "snapshots_fail", Warning;
    /// The state is outvoted or damaged, and awaits a repair or an operator.
    Withheld = "withheld", Warning;
    /// The database has lost its checksums, and does not serve until its rows have been compared.
    Unverified = "unverified", Notice;
    /// The replica votes, but does not serve, during an upgrade.
    Standby = "standby", Notice;
    /// A peer's state has replaced this one within the last hour.
    Repaired = "repaired", Warning;
    /// A peer's state has replaced one that differed, and no operator has dismissed that.
    StateReplaced = "state_replaced", Warning;
    /// The state was too damaged to be opened, within the last hour, and has been set aside.
    StateSetAside = "state_set_aside", Warning;
    /// The state is damaged, but serves because no other voter has a better one.
    StateDamaged = "state_damaged", Critical;
    /// The state differs from a peer's, and no majority confirms it.
    StateDisputed = "state_disputed", Critical;
    /// A peer's state differs from this one.
    StateDiffers = "state_differs", Critical;
    /// A witness has trimmed entries that a voter with data may need.
    UncoveredVoter = "uncovered_voter", Warning;
    /// The witnesses alone form a majority.
    WitnessMajority = "witness_majority", Warning;
    /// The replica has lost its state, and fetches a peer's snapshot.
    StateLost = "state_lost", Notice;
    /// Entries of the log are damaged.
    LogDamaged = "log_damaged", Warning;
    /// Too few voters have an intact record of a slot.
    SlotUndecidable = "slot_undecidable", Critical;
    /// The replica needs a snapshot, but has no snapshot store.
    Stranded = "stranded", Critical;
    /// The logs or messages of two nodes contradict each other; see [`core::Alarm`](crate::core::Alarm).
    Inconsistent = "inconsistent", Critical;
    /// A service's timer is due, but does not run or has no effect.
    TimerFails = "timer_fails", Critical;
    /// A service's table of idempotency keys is full, or nearly so.
    IdempotencyKeys = "idempotency_keys", Warning;
    /// Most voters of a shard are down. Only a sharded cluster raises it.
    NoMajority = "no_majority", Critical;
    /// A second process runs on a copy of a node's disk.
    DuplicateNode = "duplicate_node", Warning;
    /// A node of another bootstrap, or with an unknown disk, contacts this one.
    Stranger = "stranger", Warning;
    /// An empty replica waits for an initial member, or for its data from a former peer.
    AbsentMember = "absent_member", Warning;
    /// Empty initial members start no cluster, because a member that was added later lists them with other disks.
    FormerPeer = "former_peer", Warning;
    /// This machine's clock differs from the majority's.
    ClockWrong = "clock_wrong", Warning;
    /// Cluster time differs from the clocks of most nodes.
    ClusterTimeOff = "cluster_time_off", Warning;
    /// A witness could not stand in for a voter that fails.
    WitnessBehind = "witness_behind", Notice;
    /// A witness has an alarm of its own.
    WitnessAlarm = "witness_alarm", Warning;
    /// Changed TLS files are not in use.
    RenewalRefused = "renewal_refused", Warning;
    /// Other nodes reject this node's TLS certificate.
    CertificateRejected = "certificate_rejected", Critical;
    /// TLS handshakes with a peer fail.
    HandshakeFails = "handshake_fails", Critical;
    /// A peer and this node have no password in common.
    PasswordDiffers = "password_differs", Critical;
    /// A peer runs a release before 0.3.0, and is refused.
    PeerTooOld = "peer_too_old", Critical;
    /// The peer port accepts an earlier password, or none, until every member has the current one.
    PeerPortOpen = "peer_port_open", Warning;
    /// The TLS certificate has expired, or will soon.
    CertificateExpires = "certificate_expires", Warning;
    /// The CA certificate has expired, or will soon.
    AuthorityExpires = "authority_expires", Warning;
    /// A peer is reached only through another node.
    LinkBroken = "link_broken", Warning;
    /// Archiving fails or lags.
    ArchiveFails = "archive_fails", Warning;
    /// The archive has got a gap within the last hour.
    ArchiveGap = "archive_gap", Warning;
    /// The log, a state, a snapshot or the list of skipped commands could not be read at a restart.
    FilesUnreadable = "files_unreadable", Critical;
    /// A disk or the memory is so full that commands that add data are refused, or soon will be.
    NoSpace = "no_space", Critical;
    /// The node takes no traffic, whatever the condition of its replicas.
    NotReady = "not_ready", Notice;
    /// The node refuses clients or closes their connections, because it has as many as it may.
    ClientLimit = "client_limit", Warning;
    /// An HTTP port refuses or ends calls, because its clients hold as much memory as they may.
    ClientMemory = "client_memory", Warning;
    /// Clients can no longer log in with the node's password, which still protects its peer port.
    StalePassword = "stale_password", Warning;
    /// For a program's own alarms.
    Application = "application", Warning;
}

impl AlarmKind {
    /// The kind with this [`name`](Self::name). `None` for one of a later release.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// Whether `paxos_alarms_total` counts it. Users' alerts treat any increase as a fault, so it omits what is routine.
    pub(super) const fn is_fault(self) -> bool {
        matches!(
            self,
            Self::Quarantined
                | Self::Halted
                | Self::Paused
                | Self::ApplyStalled
                | Self::Waiting
                | Self::SnapshotsFail
                | Self::Withheld
                | Self::StateDisputed
                | Self::StateDiffers
                | Self::SlotUndecidable
                | Self::Stranded
                | Self::Inconsistent
                | Self::TimerFails
                | Self::Stranger
                | Self::FilesUnreadable
        )
    }
}
