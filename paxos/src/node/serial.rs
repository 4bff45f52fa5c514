//! Runs short blocking jobs one after another, so that those of many groups need only one thread.

use std::{
    boxed::Box,
    mem,
    sync::{Arc, Mutex},
    vec::Vec,
};

use tokio::sync::oneshot;

use crate::support::{
    tasks::spawn_blocking,
    unwind::{caught, lock},
};

type Job = Box<dyn FnOnce() + Send>;

/// The waiting jobs. `None` while no thread runs them.
#[derive(Default)]
pub(super) struct Serial(Arc<Mutex<Option<Vec<Job>>>>);

impl Serial {
    /// Queues `job` at once. The future completes when it has run.
    pub(super) fn run<F: FnOnce() + Send + 'static>(&self, job: F) -> impl Future<Output = ()> + use<F> {
        let (done, has_run) = oneshot::channel::<()>();
        let mut waiting = lock(&self.0);
        if waiting.is_none() {
            let queue = self.0.clone();
            spawn_blocking(move || drain(&queue));
        }
        waiting.get_or_insert_default().push(Box::new(move || {
            job();
            drop(done);
        }));
        async { _ = has_run.await }
    }
}

fn drain(queue: &Mutex<Option<Vec<Job>>>) {
    let take = || {
        let mut waiting = lock(queue);
        waiting.take_if(|jobs| jobs.is_empty());
        waiting.as_mut().map(mem::take)
    };
    for job in std::iter::from_fn(take).flatten() {
        if let Err(why) = caught("a job panicked", job) {
            tracing::error!(why);
        }
    }
}
