//! What only this project's other crates, tests and macros use. It promises nothing, and may change in any release.

/// For [`forward_state_machine!`](crate::forward_state_machine), whose callers need not depend on `bytes`.
pub use bytes::Bytes;

pub use crate::support::{SmallMap, SmallSet};
#[cfg(feature = "runtime")]
pub use crate::{
    cluster::version::LibraryVersions,
    node::ext::{GroupExt, NodeExt, distort_monotonic_clock, is_clock_paused},
    sessions::batcher::{Batcher, Link, Outcomes},
    support::tasks,
    typed::group::TypedGroup,
};
#[cfg(feature = "std")]
pub use crate::{
    recovery::poison::scope::replay_run,
    state_machine::{interpreter::Interpreter, packing::Packing},
    support::directory,
};

#[cfg(feature = "std")]
pub mod digests {
    pub use crate::state_machine::row_digests::RowDigests;
    use crate::state_machine::{Digests, row_digests};

    /// For a key-value state.
    pub const fn with_rows(digests: Digests, rows: Option<RowDigests>) -> Digests {
        Digests { rows, ..digests }
    }

    /// Whether this or an earlier release computes `digest` for the state.
    pub fn includes(digests: &Digests, digest: u64) -> bool {
        [digests.portable, digests.summary()].contains(&digest)
    }

    /// Whether the states are equal as far as two releases of a service can tell.
    pub fn agree(one: &Digests, other: &Digests) -> bool {
        row_digests::are_equal(one.compared(), other.compared())
    }
}

#[cfg(feature = "runtime")]
pub mod service {
    pub use crate::service::{
        client::{
            endpoint::poll,
            handle::{batched_handle, endpoint},
            leader_history::LeaderHistory,
        },
        machine::{
            MachineExt,
            executor::Executor,
            format::{Timer, raise, stamp, time_of},
            idempotency::KeptReplies,
            set_time_back_to,
        },
        replica::{end_watches, link, query_encoded, timer},
    };
    pub use crate::typed::{
        call::{Call, apply_as_calls},
        service::execute_call,
    };
    pub use crate::{state_machine::replies::Replies, support::quota::holding_results};
}

#[cfg(feature = "runtime")]
pub mod stored {
    pub use crate::typed::stored::{Hashes, decode, encode, hashes, size};
}

#[cfg(feature = "runtime")]
pub mod subscription {
    pub use crate::node::subscription::{Position, position, replay_before_failure, resume};
}

#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::testing::{
        agreement::{Agreement, strict_digest},
        storage::crashes::{
            check::run_crash_check,
            power::{Script, run_as_test, run_script},
        },
    };
}

pub mod varint {
    pub use crate::varint::{MAX_BYTES, put, take};
}

#[cfg(feature = "runtime")]
pub mod voters {
    pub use crate::placement::voters::*;
}
