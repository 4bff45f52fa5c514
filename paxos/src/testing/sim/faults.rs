//! Fault classes.

use core::fmt;

macro_rules! faults {
    ($($name:ident = $text:literal,)*) => {
        /// A class of faults. Each is left out of many runs, so that it cannot mask a bug that another would
        /// expose.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault {
            $(#[doc = $text] $name,)*
        }

        impl Fault {
            /// All classes.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The name used on the command line.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }
    };
}

faults! {
    Loss = "Messages are lost.",
    Duplication = "Messages arrive twice.",
    Replay = "Messages arrive again, seconds later.",
    Reordering = "Messages overtake each other.",
    Clog = "A link has little bandwidth or none for a while, and then delivers what has queued.",
    Partition = "The nodes are split into two partitions.",
    Cut = "Two nodes cannot reach each other.",
    OneWayCut = "One node's messages do not reach another.",
    Isolation = "The leader is cut off from all other nodes.",
    Succession = "Successive leaders each reach a single node, propose, and are cut off.",
    Gap = "A leader's proposal is lost, its next one arrives, and it crashes.",
    Crash = "A minority of the nodes crashes and restarts.",
    CrashAll = "All nodes crash at once and restart.",
    Pause = "A node is paused for a while, or blocked by a slow call into its state machine.",
    SlowDisk = "A disk is slow or hangs for a while, and jobs of the host finish very late or never.",
    FailedSync = "A sync fails, which stops its node.",
    FullDisk = "A disk is full for a while: syncs fail, and its node cannot start again.",
    Damage = "Log records are corrupted or snapshots lost, but each slot stays intact at a quorum.",
    Drift = "Clocks run up to 5 % fast or slow.",
    Refusal = "The transport refuses messages to nodes that it cannot reach.",
    Hangup = "Broken connections are noticed.",
    Overload = "Clients propose in bursts.",
    Oddities = "Clients propose empty and oversized commands, and give up early.",
    LateAnswers = "Replies reach a leader late, after its own messages have been cut off.",
    Transfer = "Leadership is transferred on request.",
    Lull = "Clients are idle for a while, so that groups quiesce.",
    Reconfiguration = "Memberships change, sometimes by force, to a disjoint set of voters, or too early. A node removes a group.",
    LostDisk = "At most a minority of the nodes lose their disks and restart with empty ones.",
    SnapshotSwap = "Machines are replaced by copies restored from their snapshots.",
    Snapshots = "Snapshots are taken, and the log is trimmed behind them.",
    SnapshotFailure = "A snapshot cannot be written, or its store fails until the node restarts.",
    SnapshotDamage = "A snapshot chunk is corrupted when it is read for a peer.",
    SlowInstall = "Installing a snapshot is slow.",
    Absence = "A follower is cut off for a long time.",
    Alteration = "In a calm period, a disk is rolled back, an entry or a state is altered, or a command is poison.",
}

/// A set of fault classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultSet(u64);

impl FaultSet {
    /// No faults at all.
    pub const NONE: Self = Self(0);
    /// Every class.
    pub const ALL: Self = Self(u64::MAX);

    /// Whether this class is in the set.
    pub const fn has(self, fault: Fault) -> bool {
        self.0 & 1 << fault as u64 != 0
    }

    /// Adds a class.
    #[must_use]
    pub const fn with(self, fault: Fault) -> Self {
        Self(self.0 | 1 << fault as u64)
    }

    /// The number of classes in the set.
    pub fn count(self) -> usize {
        Fault::ALL.iter().filter(|fault| self.has(**fault)).count()
    }

    /// Removes a class.
    #[must_use]
    pub const fn without(self, fault: Fault) -> Self {
        Self(self.0 & !(1 << fault as u64))
    }
}

impl fmt::Display for FaultSet {
    /// The names separated by commas, or `none`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut faults = Fault::ALL.iter().filter(|fault| self.has(**fault));
        match faults.next() {
            None => f.write_str("none"),
            Some(first) => {
                f.write_str(first.name())?;
                faults.try_for_each(|fault| write!(f, ",{}", fault.name()))
            }
        }
    }
}

pub(super) const MS: u64 = 1_000;
pub(super) const SECOND: u64 = 1_000 * MS;
