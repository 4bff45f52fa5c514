//! The JSON status of a node, as returned by `/status`. Field names are a stable interface.

use std::collections::BTreeMap;

use paxos::alarm::{Alarm, AlarmKind};
use serde::{Deserialize, Serialize};

use super::placement_report::PlacementReport;
use crate::{
    archive::ArchiveReport,
    node_context::{LeaderChange, Second},
};

/// An [`Alarm`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AlarmReport {
    /// A name, because a later release may have more kinds.
    pub kind: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<u64>,
    pub text: String,
}

impl AlarmReport {
    pub(crate) fn kind(&self) -> Option<AlarmKind> {
        AlarmKind::from_name(&self.kind)
    }

    /// The words that the text continues.
    pub(crate) fn subject(&self) -> String {
        self.group.map_or_default(|group| format!("group {group} "))
    }
}

impl From<Alarm> for AlarmReport {
    fn from(Alarm { kind, group, peer, text, .. }: Alarm) -> Self {
        Self { kind: kind.name().into(), group: group.map(|it| it.0), peer: peer.map(|it| it.0), text }
    }
}

/// A completed leadership transfer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HandoverReport {
    pub group: u32,
    pub from: u64,
    /// The successor's ballot.
    pub to: BallotReport,
    /// See [`HandoverReason::name`](paxos::core::HandoverReason::name).
    pub reason: String,
    pub description: String,
}

/// The status of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The node's ID.
    pub node_id: u64,
    /// The cluster's name.
    pub cluster_id: String,
    /// The version of the program.
    pub version: String,
    /// The storage backend.
    pub storage: String,
    /// The active version of the service: for `kvstore`, the cluster version.
    #[serde(default)]
    pub level: u16,
    /// Why `level` is not the newest version that this node supports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub level_obstacle: Option<String>,
    /// The time since the server started.
    pub uptime_seconds: u64,
    /// The status of each group.
    pub groups: Vec<GroupReport>,
    /// Whether every group is in sync, and the node is not shutting down.
    pub ready: bool,
    /// Whether the node is shutting down.
    #[serde(default)]
    pub stopping: bool,
    /// Problems that need an operator's attention, as sentences. Their wording may change.
    pub alarms: Vec<String>,
    /// The address that the command line connects to: for `kvstore`, that of Redis clients.
    #[serde(default)]
    pub resp: String,
    /// The HTTP address.
    #[serde(default)]
    pub http: String,
    /// The number of connected clients.
    #[serde(default)]
    pub clients: usize,
    /// The size of the data; 0 if it is unknown.
    #[serde(default)]
    pub data_bytes: u64,
    /// Free and used bytes on the node's disk; 0 with in-memory storage.
    #[serde(default)]
    pub disk: (u64, u64),
    /// The traffic of the last minute, oldest first.
    #[serde(default)]
    pub traffic: Vec<Second>,
    /// The recent leader changes that this node has seen, oldest first.
    #[serde(default)]
    pub leader_changes: Vec<LeaderChange>,
    /// The alarms with their kinds.
    pub(crate) alarm_details: Vec<AlarmReport>,
    /// The [`Condition`](paxos::node::Condition) of each replica that does not serve, by group. A later release may have more.
    #[serde(default)]
    pub(crate) conditions: BTreeMap<String, serde_json::Value>,
    /// The identity of the cluster's bootstrap, once the node knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) identity: Option<String>,
    /// Whether a node of another bootstrap with the same name contacts this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_rival: bool,
    /// The last leadership transfer of each group that has had one since this node started.
    #[serde(default)]
    pub(crate) handovers: Vec<HandoverReport>,
    /// What this node is doing about the membership, or why it waits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) automatic_membership: Vec<String>,
    /// The seconds of maintenance that are left, by node ID.
    #[serde(default)]
    pub(crate) maintenance: Option<BTreeMap<String, u64>>,
    /// Present with `--archive`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) archive: Option<ArchiveReport>,
    /// Present in a sharded cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<PlacementReport>,
    /// The application's own fields, which a client ignores.
    #[serde(flatten, skip_deserializing)]
    pub extra: serde_json::Map<String, serde_json::Value>,
}

/// The status of a node's replica of one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupReport {
    /// The group's number.
    pub group: u32,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// The leader's node ID.
    pub leader: Option<u64>,
    /// The leader's ballot, or the highest promised one if there is no leader.
    pub ballot: BallotReport,
    /// This node's role: `voter`, `learner`, `joining`, `not admitted` or `removed`.
    #[serde(default)]
    pub standing: String,
    /// Whether the replica has halted.
    #[serde(default)]
    pub halted: bool,
    /// Whether the replica participates in its group and has nearly caught up.
    #[serde(default)]
    pub in_sync: bool,
    /// Why it is not in sync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub out_of_sync: Option<String>,
    /// The commit index.
    pub chosen: u64,
    /// The last applied slot.
    pub applied: u64,
    /// The number of slots that are known to be chosen but are not applied yet.
    #[serde(default)]
    pub lag: u64,
    /// The slot of the newest snapshot; 0 if there is none.
    #[serde(default)]
    pub snapshot: u64,
    /// The snapshot that is being fetched from another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fetch: Option<FetchReport>,
    /// The first slot in the log.
    pub first_slot: u64,
    /// The last slot in the log.
    pub last_slot: u64,
    /// The number of damaged slots that are not repaired yet.
    #[serde(default)]
    pub damaged: u64,
    /// The number of slots repaired since the node started.
    #[serde(default)]
    pub repaired: u64,
    /// The digest of the state at `applied`, in hexadecimal. `None` while the state machine is busy, or if it would
    /// have to be computed.
    pub digest: Option<String>,
    /// The running hash of the applied log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<HashReport>,
    /// The version of the membership; 0 if this node knows none yet.
    #[serde(default)]
    pub membership_version: u64,
    /// The newest version of the library's messages and log entries that all members permit. Release 0.3.0 omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) library_version: Option<u16>,
    /// The members that keep `library_version` below that of this release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) library_obstacle: Option<String>,
    /// The current members.
    pub members: Vec<MemberReport>,
}

/// The progress of a snapshot transfer to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchReport {
    /// The sender.
    pub from: u64,
    /// The snapshot's slot; 0 until it is known.
    pub upto: u64,
    /// The bytes received.
    pub done_bytes: u64,
    /// The snapshot's size; 0 until it is known.
    pub total_bytes: u64,
}

/// A hash of the log up to a slot. It is the same on all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashReport {
    /// The last slot included.
    pub slot: u64,
    /// The hash, in hexadecimal.
    pub value: String,
}

/// A ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BallotReport {
    /// Ballots are ordered by round first.
    pub round: u64,
    /// The node that owns the ballot.
    pub node: u64,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The node's ID.
    pub id: u64,
    /// Its peer address.
    pub address: String,
    /// `voter`, `witness` (a voter without data) or `learner`.
    pub role: String,
    /// Its match index. Only the leader reports it.
    pub matched: Option<u64>,
    /// Whether its heartbeats arrive.
    pub alive: Option<bool>,
    /// Its [`Report::resp`], once it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resp: Option<String>,
    /// The ID of its disk. Until this is recorded, a replacement disk would be mistaken for the original one.
    #[serde(default)]
    pub disk: Option<String>,
}

impl MemberReport {
    pub(crate) fn votes(&self) -> bool {
        self.role != "learner"
    }

    /// Whether it runs as a witness, with or without a vote.
    pub(crate) fn is_witness(&self) -> bool {
        self.disk
            .as_ref()
            .and_then(|disk| u64::from_str_radix(disk, 16).ok())
            .is_some_and(|disk| paxos::StorageId(disk).is_witness())
    }
}

impl Report {
    /// Why the node is not ready, and its alarms, one line each.
    pub fn problems(&self) -> Vec<String> {
        let stopping = self.stopping.then(|| "this node is shutting down: use another one".to_owned());
        let behind =
            |group: &GroupReport| Some(format!("group {}: {}", group.group, group.out_of_sync.as_ref()?));
        self.alarms.iter().cloned().chain(stopping).chain(self.groups.iter().filter_map(behind)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_0_3_0_is_read_and_written_unchanged() {
        let text = concat!(
            r#"{"node_id":1,"cluster_id":"428c47a2016b46aa","version":"0.3.0","storage":"wal","level":9,"#,
            r#""uptime_seconds":2,"groups":[{"group":0,"is_leader":true,"leader":1,"ballot":{"round":1,"node":1},"#,
            r#""standing":"voter","halted":false,"in_sync":true,"chosen":4,"applied":4,"lag":0,"snapshot":0,"#,
            r#""first_slot":1,"last_slot":4,"damaged":0,"repaired":0,"digest":"66dd8b0789a6117f","#,
            r#""hash":{"slot":4,"value":"7d45da1972ea55ba"},"membership_version":2,"members":[{"id":1,"#,
            r#""address":"127.0.0.1:7101","role":"voter","matched":4,"alive":true,"resp":"127.0.0.1:6379","#,
            r#""disk":"64258ddf19b85dba"}]}],"ready":true,"stopping":false,"alarms":[],"resp":"127.0.0.1:6379","#,
            r#""http":"127.0.0.1:7201","clients":0,"data_bytes":0,"disk":[31867744256,238685429760],"#,
            r#""traffic":[{"reads":0.0,"writes":0.0,"p50_ms":0.0,"p99_ms":0.0}],"leader_changes":[],"#,
            r#""alarm_details":[],"conditions":{},"identity":"b3d81787ccaf1394","handovers":[],"maintenance":{},"#,
            r#""archive":{"url":"file:///archive","history":"428c47a2016b46aa-b3d81787ccaf1394","covers":[0,0],"#,
            r#""groups":[{"group":0,"slot":4,"time":1799183734631,"lag_ms":0,"alarm":null}]}}"#,
        );
        let mut report: Report = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&report).unwrap(), text);

        report.extra.insert("own".into(), 1.into());
        let extended = serde_json::to_string(&report).unwrap();
        assert!(extended.ends_with(r#"]},"own":1}"#), "{extended}");
        assert!(serde_json::from_str::<Report>(&extended).unwrap().extra.is_empty());
    }
}
