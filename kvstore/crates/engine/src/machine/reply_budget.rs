//! Bounds the memory of the replies to one run of commands.
//!
//! A short pipeline, such as many `GETEX` of a large value, can produce gigabytes of replies, and every
//! replica builds them. Replies are not replicated state, so each replica may drop its own.

use paxos::NodeId;

/// The replies that a run keeps for commands whose client is not connected to this node. They serve only
/// retries, and a session caches no more than this.
const UNAWAITED_BYTES: usize = 32 << 20;

/// Shorter replies are always kept.
const SMALL_BYTES: usize = 1 << 10;

/// Stands in for a reply that was dropped.
pub(super) const DROPPED: &[u8] = b"-UNKNOWN the command was executed, but its reply was dropped to save \
                                    memory; request less data at once\r\n";

/// How many bytes of replies one run of commands may hold. The default is unlimited.
#[derive(Clone, Copy, Debug)]
pub struct ReplyBudget {
    node: Option<NodeId>,
    local_bytes: usize,
    other_bytes: usize,
}

impl Default for ReplyBudget {
    fn default() -> Self {
        Self { node: None, local_bytes: usize::MAX, other_bytes: usize::MAX }
    }
}

impl ReplyBudget {
    /// For a replay, in which no client waits for a reply.
    pub const OFFLINE: Self = Self { node: None, local_bytes: 0, other_bytes: 0 };

    /// For a replica on `node`, whose own clients may get `local_bytes`.
    pub fn serving(node: NodeId, local_bytes: usize) -> Self {
        Self { node: Some(node), local_bytes: local_bytes.max(UNAWAITED_BYTES), other_bytes: UNAWAITED_BYTES }
    }

    /// Charges a reply to this run's copy of the budget, and returns whether to keep it. `proposer` is `None`
    /// for a command that is being replayed. The reply that exhausts the budget is still kept.
    #[inline]
    pub(super) fn admit(&mut self, proposer: Option<NodeId>, bytes: usize) -> bool {
        if bytes < SMALL_BYTES {
            return true;
        }
        let is_local = proposer.is_some() && proposer == self.node;
        let left = if is_local { &mut self.local_bytes } else { &mut self.other_bytes };
        std::mem::replace(left, left.saturating_sub(bytes)) > 0
    }
}
