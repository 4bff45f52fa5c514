//! Runs a task for as long as this node leads.

use std::{fmt::Display, string::String, time::Duration};

use tokio::time::sleep;

use super::group::Group;
use crate::types::Ballot;

/// The pause before a task that has failed is started again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

impl Group {
    /// Runs `task` whenever this node becomes the leader, and drops it when that leadership ends. Returns why the
    /// group has stopped. Spawn the returned future, or await it beside your server.
    ///
    /// The task starts once this replica has applied all earlier commands. If it returns an error, that is logged,
    /// and it starts again after a second. If it succeeds, it starts again with the next leadership.
    ///
    /// A leader that is cut off notices that only after an election timeout, and a paused process even later, so
    /// two nodes may briefly run the task. Its argument is a *fencing token*, which is greater for every later
    /// leader. A system that must obey only one task has to reject tokens below the greatest that it has seen.
    pub fn while_leader<T, F, E>(&self, task: T) -> impl Future<Output = String> + use<T, F, E>
    where
        T: FnMut(Ballot) -> F,
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        run(self.clone(), task)
    }
}

async fn run<F, E>(group: Group, mut task: impl FnMut(Ballot) -> F) -> String
where
    F: Future<Output = Result<(), E>>,
    E: Display,
{
    let mut leader = group.leader();
    loop {
        let seen = *leader.borrow_and_update();
        let term = async {
            if let Some(ballot) = seen.filter(|ballot| ballot.node == group.node()) {
                run_to_success(&group, ballot, &mut task).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            why = group.wait_halted() => return why,
            // The sender belongs to `group`, so this does not fail.
            _ = leader.changed() => {}
            () = term => {}
        }
    }
}

async fn run_to_success<F, E>(group: &Group, ballot: Ballot, task: &mut impl FnMut(Ballot) -> F)
where
    F: Future<Output = Result<(), E>>,
    E: Display,
{
    loop {
        if group.read_barrier().await.is_ok() {
            let Err(error) = task(ballot).await else { return };
            tracing::warn!(group = %group.id(), %error, "the leader's task failed, and will be started again");
        }
        sleep(RESTART_DELAY).await;
    }
}
