use std::{collections::VecDeque, vec, vec::Vec};

use bytes::Bytes;

use super::*;

const TARGET: Duration = Duration::from_millis(500);
const STEP: Duration = Duration::from_millis(5);

fn requests(sizes: &[usize]) -> Vec<Bytes> {
    sizes.iter().map(|size| vec![0; *size].into()).collect()
}

fn admission(count: usize, bytes: usize) -> Admission {
    Admission::new(Weight { count, bytes }, Packing::NONE)
}

#[test]
fn the_longest_prefix_of_a_batch_that_fits_is_admitted() {
    let admission = admission(3, 100);
    assert_eq!(admission.admit(&requests(&[10, 10]), None), (2, None));
    assert_eq!(admission.admit(&requests(&[10, 10]), None), (1, Some(Refusal::Full)));
    assert_eq!(admission.open(), Weight { count: 3, bytes: 30 });
    admission.ended(Weight { count: 2, bytes: 20 });
    assert_eq!(admission.admit(&requests(&[80, 20]), None), (1, Some(Refusal::Bytes)));
    admission.ended(admission.open());
    assert_eq!(
        admission.admit(&requests(&[500]), None),
        (1, None),
        "an oversized request is admitted when nothing is open"
    );
    assert_eq!(admission.admit(&requests(&[1]), None), (0, Some(Refusal::Bytes)));
    admission.ended(admission.open());
    assert_eq!(admission.open(), Weight::default());
}

#[test]
fn a_batch_of_reads_is_admitted_entirely_or_not_at_all() {
    let admission = admission(3, 100);
    assert_eq!(
        admission.admit_all(&requests(&[1; 5]), None),
        Ok(()),
        "an oversized batch is admitted when nothing is open"
    );
    assert_eq!(admission.open(), Weight { count: 5, bytes: 5 });
    admission.ended(admission.open());
    assert_eq!(admission.admit_all(&requests(&[1; 2]), None), Ok(()));
    assert_eq!(admission.admit_all(&requests(&[1; 2]), None), Err(Refusal::Full));
    assert_eq!(admission.open(), Weight { count: 2, bytes: 2 });
}

#[test]
fn a_request_that_would_miss_its_deadline_is_rejected_unless_nothing_is_open() {
    let admission = admission(1_000, 1_000);
    admission.set_limit(1_000, Duration::from_millis(10), Duration::from_millis(300));
    let in_time = |millis| admission.admit(&requests(&[0]), Some(Duration::from_millis(millis)));
    assert_eq!(in_time(1), (1, None));
    assert_eq!(in_time(1), (0, Some(Refusal::Deadline)));
    assert_eq!(in_time(10), (1, None));
    assert_eq!(admission.admit(&requests(&[0; 500]), None), (500, None));
    assert_eq!(in_time(299), (0, Some(Refusal::Deadline)));
    assert_eq!(in_time(300), (1, None), "a recent request was that fast");
    assert_eq!(admission.retry_after(), Duration::from_secs(1));
}

#[test]
fn only_repeated_slowness_rejects_requests_that_would_miss_their_deadline() {
    let World { admission, mut limiter, .. } = World::new();
    let slow = Duration::from_secs(8);
    let timeout = Some(Duration::from_secs(5));
    admission.admit(&requests(&[0]), None);
    limiter.completed(&admission, Time::at(slow), 1, slow);
    assert_eq!(admission.admit(&requests(&[0]), timeout), (1, None));
    limiter.completed(&admission, Time::at(2 * slow), 1, slow);
    assert_eq!(admission.admit(&requests(&[0]), timeout), (0, Some(Refusal::Deadline)));
}

/// A simulated FIFO server and its clients.
struct World {
    admission: Admission,
    limiter: Limiter,
    now: Duration,
    queue: VecDeque<Duration>,
    /// The latency of a request without queueing.
    base: Duration,
    admitted: usize,
    refused: usize,
    completed: usize,
    /// The highest latency since the last `forget`.
    slowest: Duration,
}

impl World {
    fn new() -> Self {
        let max = 16_384;
        Self {
            admission: admission(max, usize::MAX >> 30),
            limiter: Limiter::new(TARGET, max, Time::default()),
            now: Duration::ZERO,
            queue: VecDeque::new(),
            base: Duration::from_millis(2),
            admitted: 0,
            refused: 0,
            completed: 0,
            slowest: Duration::ZERO,
        }
    }

    fn arrive(&mut self, count: usize) {
        let (admitted, _) = self.admission.admit(&vec![Bytes::new(); count], None);
        self.queue.extend(vec![self.now; admitted]);
        self.admitted += admitted;
        self.refused += count - admitted;
    }

    /// Advances time by one step and completes up to `capacity` requests. Returns how many completed.
    fn serve(&mut self, capacity: usize) -> usize {
        self.now += STEP;
        let mut done = 0;
        let mut fastest = Duration::MAX;
        while done < capacity
            && let Some(since) = self.queue.pop_front_if(|since| self.now >= *since + self.base)
        {
            let took = self.now.saturating_sub(since);
            fastest = fastest.min(took);
            self.slowest = self.slowest.max(took);
            done += 1;
        }
        self.admission.ended(Weight { count: done, bytes: 0 });
        if done > 0 {
            self.limiter.completed(&self.admission, Time::at(self.now), done, fastest);
        }
        self.completed += done;
        done
    }

    fn forget(&mut self) {
        (self.admitted, self.refused, self.completed, self.slowest) = (0, 0, 0, Duration::ZERO);
    }

    fn offer(&mut self, seconds: u32, arrivals: usize, capacity: usize) {
        for _ in 0..seconds * 200 {
            self.arrive(arrivals);
            self.serve(capacity);
        }
    }
}

#[test]
fn tenfold_overload_keeps_full_throughput_and_bounded_latency() {
    let mut world = World::new();
    world.offer(10, 100, 10);
    world.forget();
    world.offer(120, 100, 10);
    assert_eq!(world.completed, 120 * 200 * 10, "the server never idles");
    assert!(world.slowest < TARGET * 2, "{:?}", world.slowest);
    assert!(world.slowest > TARGET / 2, "{:?}", world.slowest);
}

#[test]
fn many_closed_loop_clients_are_not_treated_as_overload() {
    let mut world = World::new();
    world.arrive(16_000);
    for _ in 0..60 * 200 {
        let done = world.serve(200);
        world.arrive(done);
    }
    assert_eq!(world.refused, 0);
}

#[test]
fn a_stall_or_a_burst_is_not_treated_as_overload() {
    let mut world = World::new();
    for _ in 0..30 {
        world.offer(2, 10, 20);
        // The disk stalls for a second, and later a burst arrives.
        world.offer(1, 10, 0);
        world.offer(1, 10, 60);
        world.arrive(5_000);
        world.offer(2, 10, 60);
    }
    assert_eq!(world.refused, 0);
}

#[test]
fn a_slow_network_is_not_treated_as_overload() {
    let mut world = World::new();
    world.base = Duration::from_millis(800);
    world.offer(60, 20, 40);
    assert_eq!(world.refused, 0);
}

#[test]
fn throughput_degrades_proportionally_if_the_network_slows_under_overload() {
    let mut world = World::new();
    world.offer(20, 100, 10);
    world.base = Duration::from_millis(900);
    world.offer(30, 100, 10);
    world.forget();
    world.offer(30, 100, 10);
    let share = TARGET.as_secs_f64() / world.base.as_secs_f64();
    let at_least = 30.0 * 200.0 * 10.0 * share * 0.8;
    assert!(world.completed as f64 > at_least, "{} of {at_least}", world.completed);
}

#[test]
fn all_requests_are_admitted_again_after_overload_ends() {
    let mut world = World::new();
    world.offer(20, 100, 10);
    assert!(world.limiter.limit < 2_000);
    world.offer(10, 5, 100);
    world.forget();
    world.arrive(16_000);
    world.offer(5, 5, 200);
    assert_eq!(world.refused, 0);
}
