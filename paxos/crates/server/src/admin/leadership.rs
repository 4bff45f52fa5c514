//! Leadership transfers and snapshots on request.

use paxos::{Group, NodeId, SnapshotError, TransferError, core::TransferRejection};

use super::{
    context::Context,
    outcome::{Outcome, Reason},
};

pub(super) fn leader(replica: &Group) -> Outcome {
    let outcome = Outcome::success(replica);
    if outcome.leader.is_some() {
        outcome
    } else {
        Outcome::failure(replica, Reason::NoLeader, "no leader is known")
    }
}

pub(super) async fn transfer(local: &Context<'_>, replica: &Group, to: NodeId) -> Outcome {
    let error = match tokio::time::timeout(local.request_timeout, replica.transfer_leadership(to)).await {
        Ok(Ok(leader)) => return Outcome { leader: Some(leader.0), ..Outcome::success(replica) },
        Ok(Err(error)) => error,
        Err(_) => {
            let error =
                format!("timed out; leadership may have moved: check with '{} leader'", local.program);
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

pub(super) async fn save_snapshot(replica: &Group) -> Outcome {
    match replica.save_snapshot().await {
        Ok(slot) => Outcome { snapshot: Some(slot.0), ..Outcome::success(replica) },
        Err(error @ (SnapshotError::Unready { .. } | SnapshotError::Overloaded { .. })) => {
            Outcome::failure(replica, Reason::Busy, error.to_string())
        }
        Err(error) => Outcome::failure(replica, Reason::Refused, error.to_string()),
    }
}
