//! Runs a load on worker threads and merges their results.

use std::{
    io,
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use super::{
    options::BenchOptions,
    report::Summary,
    tally::{Live, Tally},
    target::Target,
    template::Commands,
    worker::{self, Plan},
};

/// The progress of a run, reported once per second.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The time since the start, including the warm-up.
    pub elapsed: Duration,
    /// Successful commands in the last second.
    pub commands: u64,
    /// Failed commands in the last second.
    pub errors: u64,
}

/// Runs the load, with clients spread evenly over `targets`, and calls `progress` every second. `timeout`
/// applies to connecting and to each reply.
///
/// # Errors
///
/// A thread cannot be started, or [`BenchOptions::command`] is invalid.
pub(crate) async fn run(
    options: &BenchOptions,
    targets: &[Target],
    timeout: Duration,
    mut progress: impl FnMut(Progress),
) -> io::Result<Summary> {
    let start = Instant::now();
    let measured = start + options.warm_up..start + options.warm_up + options.duration;
    let live = Arc::new(Live::default());
    let targets: Arc<[Target]> = targets.into();
    let commands = Commands::new(options.value_size as usize, options.command.as_deref());
    let commands = Arc::new(commands.map_err(io::Error::other)?);
    let mut threads = Vec::new();
    for clients in shares(options.clients, options.threads) {
        let plan = Plan {
            options: options.clone(),
            targets: Arc::clone(&targets),
            timeout,
            start,
            measured: measured.clone(),
            clients,
            commands: Arc::clone(&commands),
            live: Arc::clone(&live),
        };
        let thread = std::thread::Builder::new().name("bench".into());
        threads.push(thread.spawn(move || worker::run(plan))?);
    }
    let mut before = (0, 0);
    let mut second = tokio::time::interval(Duration::from_secs(1));
    second.tick().await;
    while threads.iter().any(|thread| !thread.is_finished()) {
        tokio::select! {
            _ = second.tick() => {
                let now = (live.commands.load(Relaxed), live.errors.load(Relaxed));
                progress(Progress {
                    elapsed: start.elapsed(),
                    commands: now.0 - before.0,
                    errors: now.1 - before.1,
                });
                before = now;
            }
            () = tokio::time::sleep(Duration::from_millis(20)) => {}
        }
    }
    let mut all = Tally::new(measured);
    for thread in threads {
        let tally = thread.join().map_err(|_| io::Error::other("a worker thread panicked"))?;
        all.add(&tally?);
    }
    Ok(Summary::new(options, &all))
}

/// Divides the clients among the threads.
fn shares(clients: u32, threads: u32) -> impl Iterator<Item = Range<u32>> {
    let bound = move |thread| (u64::from(clients) * u64::from(thread) / u64::from(threads)) as u32;
    (0..threads).map(move |thread| bound(thread)..bound(thread + 1)).filter(|clients| !clients.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_client_belongs_to_one_thread() {
        assert_eq!(shares(10, 3).collect::<Vec<_>>(), [0..3, 3..6, 6..10]);
        assert_eq!(shares(2, 4).map(|clients| clients.len()).sum::<usize>(), 2);
    }
}
