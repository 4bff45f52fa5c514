//! Leadership transfers and snapshots on request.

use std::time::Duration;

use paxos::{NodeId, SnapshotError, TransferError, core::TransferRejection};

use super::outcome::{Outcome, Reason};
use crate::cluster::Replica;

pub(crate) fn leader(replica: &Replica) -> Outcome {
    let outcome = Outcome::success(replica);
    if outcome.leader.is_some() {
        outcome
    } else {
        Outcome::failure(replica, Reason::NoLeader, "no leader is known")
    }
}

pub(crate) async fn transfer(replica: &Replica, to: NodeId, timeout: Duration) -> Outcome {
    let error = match tokio::time::timeout(timeout, replica.transfer_leadership(to)).await {
        Ok(Ok(leader)) => return Outcome { leader: Some(leader.0), ..Outcome::success(replica) },
        Ok(Err(error)) => error,
        Err(_) => {
            let error = "timed out; leadership may have moved: check with 'kvstore leader'";
            return Outcome::failure(replica, Reason::Unknown, error);
        }
    };
    let reason = match &error {
        TransferError::Rejected(rejection) => match rejection {
            TransferRejection::NoLeader => Reason::NoLeader,
            TransferRejection::NotVoter { .. } => Reason::NotFound,
            TransferRejection::NotAlive { .. } => Reason::Unreachable,
            TransferRejection::TimedOut => Reason::Unknown,
            TransferRejection::NotReady { .. }
            | TransferRejection::UnderWay { .. }
            | TransferRejection::TooMany => Reason::Busy,
            _ => Reason::Refused,
        },
        TransferError::Overloaded { .. } => Reason::Busy,
        _ => Reason::Refused,
    };
    Outcome::failure(replica, reason, error.to_string())
}

pub(crate) async fn save_snapshot(replica: &Replica) -> Outcome {
    match replica.save_snapshot().await {
        Ok(slot) => Outcome { snapshot: Some(slot.0), ..Outcome::success(replica) },
        Err(error @ (SnapshotError::Unready { .. } | SnapshotError::Overloaded { .. })) => {
            Outcome::failure(replica, Reason::Busy, error.to_string())
        }
        Err(error) => Outcome::failure(replica, Reason::Refused, error.to_string()),
    }
}
