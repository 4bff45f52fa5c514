//! Shares the runtime between a port and the rest of its node.
//!
//! Decoding or encoding a large message takes milliseconds. If all calls of a busy port were ready to run, a heartbeat would wait
//! behind them for longer than an election timeout.

use std::{future::poll_fn, pin::Pin, task::ready};

use tokio::task::yield_now;

use super::port::Budget;

/// Runs the handler of a call. While the port is busy, each thread looks for other work before it polls the next handler.
///
/// The rest of a call must not wait for its turn, because that charges what has arrived.
pub(crate) async fn in_turns<F: Future>(budget: &Budget, mut handler: Pin<&mut F>) -> F::Output {
    let mut turn = None;
    poll_fn(|context| {
        if turn.is_none() && budget.is_busy() {
            turn = Some(Box::pin(async {
                let permit = budget.turns.acquire().await;
                yield_now().await;
                permit
            }));
        }
        let _permit = match &mut turn {
            Some(turn) => Some(ready!(turn.as_mut().poll(context))),
            None => None,
        };
        turn = None;
        handler.as_mut().poll(context)
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
    };

    use super::*;

    #[tokio::test]
    async fn other_tasks_run_between_the_calls_of_a_busy_port() {
        for (held, takes_turns) in [(25, false), (26, true)] {
            let budget = Budget::new(100, Arc::default(), "");
            budget.bytes.total.store(held, Relaxed);
            let done = Arc::new(AtomicUsize::new(0));
            for _ in 0..50 {
                let budget = budget.clone();
                let done = done.clone();
                tokio::spawn(
                    async move { in_turns(&budget, pin!(async { done.fetch_add(1, Relaxed) })).await },
                );
            }
            let mut longest = 0;
            while let before @ ..50 = done.load(Relaxed) {
                yield_now().await;
                longest = longest.max(done.load(Relaxed) - before);
            }
            assert_eq!(longest <= 2, takes_turns, "{longest} calls in a row");
        }
    }
}
