//! The JSON results of administrative requests. Field names are a stable interface.

use std::collections::BTreeMap;

use paxos::Group;
use serde::{Deserialize, Serialize};

use super::report::MemberReport;

/// The result of an administrative request for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The group's number.
    pub group: u32,
    /// Whether the group is now in the requested state.
    pub ok: bool,
    /// Whether this request changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
    /// The version of the membership.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The members, for `member list`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<MemberReport>,
    /// The leader, as known to the node that answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<u64>,
    /// The slot of the new snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<u64>,
    /// The kind of failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// A description of the failure, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Each member's leadership priority by node ID, for `member list`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priorities: Option<BTreeMap<u64, u8>>,
    /// The length of the step in milliseconds, for `member step-time`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step_ms: Option<u64>,
}

/// Why an administrative request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reason {
    /// No leader is known. Retry, possibly on another node.
    NoLeader,
    /// Another operation is in progress. Retry shortly.
    Busy,
    /// The node is not a member, or has the wrong role.
    NotFound,
    /// A required node is unreachable.
    Unreachable,
    /// A required node has not caught up.
    Behind,
    /// The node was removed, and cannot rejoin on its own.
    Removed,
    /// The request is invalid or unsafe.
    Refused,
    /// The request may have taken effect.
    Unknown,
}

impl Outcome {
    pub(super) fn success(replica: &Group) -> Self {
        let leader = replica.leader().borrow().map(|ballot| ballot.node.0);
        Self { group: replica.id().0, ok: true, leader, ..Self::default() }
    }

    pub(super) fn failure(replica: &Group, reason: Reason, error: impl Into<String>) -> Self {
        Self { ok: false, reason: Some(reason), error: Some(error.into()), ..Self::success(replica) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_fields_are_omitted_from_the_json() {
        let outcome = Outcome { group: 3, ok: true, leader: Some(2), ..Outcome::default() };
        let text = serde_json::to_string(&outcome).unwrap();
        assert_eq!(text, r#"{"group":3,"ok":true,"leader":2}"#);
        assert_eq!(serde_json::from_str::<Outcome>(&text).unwrap(), outcome);
    }

    #[test]
    fn the_member_list_of_0_2_6_is_read_and_written_unchanged() {
        let text = concat!(
            r#"{"group":0,"ok":true,"version":2,"members":[{"id":1,"address":"127.0.0.1:7101","role":"voter","#,
            r#""matched":4,"alive":true,"resp":"127.0.0.1:6379","disk":"64258ddf19b85dba"}],"leader":1,"#,
            r#""priorities":{"1":0}}"#,
        );
        let outcome: Outcome = serde_json::from_str(text).unwrap();
        assert_eq!(outcome.priorities, Some([(1, 0)].into()));
        assert_eq!(serde_json::to_string(&outcome).unwrap(), text);
    }
}
