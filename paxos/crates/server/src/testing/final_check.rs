//! Fails a test whose replicas have differed.

use std::{
    cell::Cell,
    fs, io,
    path::Path,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use paxos::{StateMachine, internal::testing::Agreement};

use crate::admin::commands::describe_payload;

/// The check gets this long, in addition to a multiple of what the test has taken.
const MIN_TIMEOUT: Duration = Duration::from_mins(1);

type Open = dyn Fn(&Path) -> io::Result<Box<dyn StateMachine>> + Send + Sync;

/// Runs when it is dropped.
pub(super) struct FinalCheck {
    pub(super) agreement: Agreement,
    open: Arc<Open>,
    began: Instant,
}

impl FinalCheck {
    pub(super) fn new(open: Arc<Open>) -> Self {
        Self { agreement: Agreement::default(), open, began: Instant::now() }
    }

    /// The test's runtime is blocked meanwhile, so a machine that needs one gets another.
    fn run(agreement: Agreement, open: Arc<Open>) -> io::Result<Option<String>> {
        let root = tempfile::tempdir()?;
        let opened = Cell::new(3);
        let open = move || {
            opened.update(|count| count + 1);
            let directory = root.path().join(opened.get().to_string()).join("state");
            fs::create_dir_all(&directory).and_then(|()| open(&directory)).map_err(|error| error.to_string())
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(runtime.spawn_blocking(move || agreement.finish(&open, describe_payload)))?)
    }
}

impl Drop for FinalCheck {
    fn drop(&mut self) {
        let agreement = self.agreement.clone();
        let open = Arc::clone(&self.open);
        let (done, outcome) = mpsc::channel();
        thread::spawn(move || done.send(Self::run(agreement, open)));
        let outcome =
            outcome.recv_timeout(MIN_TIMEOUT + 20 * self.began.elapsed()).map_err(io::Error::other).flatten();
        let failure = outcome.unwrap_or_else(|why| {
            Some(format!("the replicas cannot be compared: {why}; `Cluster::stop_comparing` turns that off"))
        });
        match failure {
            // It may explain why the test has failed.
            Some(failure) if thread::panicking() => eprintln!("{failure}"),
            Some(failure) => panic!("{failure}"),
            None => {}
        }
    }
}
