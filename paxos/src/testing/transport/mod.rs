//! The conformance suite for [`Transport`].
//!
//! Call [`conformance`] from a test:
//!
//! ```ignore
//! #[tokio::test(flavor = "multi_thread")]
//! async fn conforms() {
//!     conformance(|node, before| my_transport(node, before)).await.unwrap();
//! }
//! ```
//!
//! The closure creates a node's transport, without starting it, and returns it with the address at which
//! peers can reach it. It is called again each time the node restarts. `before` is the node's previous
//! address, if the new transport must use the same one. Configure queues of at most [`MAX_QUEUE_BYTES`].
//!
//! The suite runs in real time but makes no assertions about timing. It waits up to [`TIMEOUT`] for each
//! expected event. It cannot check the counters, the detection of duplicates, that `close` has ended every task, or that
//! other clusters are kept out, whose frames a node drops itself.

mod harness;
mod plugin;
mod recorder;
mod scenarios;

use std::{
    string::{String, ToString},
    sync::Arc,
    time::Duration,
};

use self::harness::Harness;
pub use self::{
    harness::{CLUSTER, MAX_QUEUE_BYTES},
    plugin::plugin_conformance,
};
use crate::{transport::Transport, types::NodeId};

/// How long the suite waits for an expected event before it fails.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// A failed scenario.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("scenario '{scenario}': {detail}")]
pub struct Violation {
    /// The scenario that failed.
    pub scenario: &'static str,
    /// What was expected, and what happened.
    pub detail: String,
}

/// Runs all scenarios against the transports that `make` creates; see the [module documentation](self). Stops
/// at the first violation.
pub async fn conformance<T, F>(make: F) -> Result<(), Violation>
where
    T: Transport,
    F: Fn(NodeId, Option<&str>) -> (T, String) + Send + Sync,
{
    conformance_within(TIMEOUT, make).await
}

/// Like [`conformance`], with a custom timeout.
pub async fn conformance_within<T, F>(timeout: Duration, make: F) -> Result<(), Violation>
where
    T: Transport,
    F: Fn(NodeId, Option<&str>) -> (T, String) + Send + Sync,
{
    let make = |node, before: Option<&str>| {
        let (transport, address) = make(node, before);
        (Arc::new(transport) as Arc<dyn Transport>, address)
    };
    let harness = Harness { make: &make, timeout };
    for (scenario, run) in scenarios::ALL {
        // A transport may block its caller, in which case the timeout fires at the scenario's next await.
        let ended = tokio::time::timeout(4 * timeout, run(&harness)).await;
        let ended = ended.unwrap_or_else(|_| Err("timed out".to_string()));
        ended.map_err(|detail| Violation { scenario, detail })?;
    }
    Ok(())
}
