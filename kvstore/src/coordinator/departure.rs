//! Notices that a client has left while its request waits, so that the request is not executed. Such a client has
//! usually timed out, and repeats the request on another connection.
//!
//! | A request waits for | Dropped if the client closes its connection | In `blocked_clients` |
//! |---|---|---|
//! | the end of `CLIENT PAUSE`, an element to pop, the replicas of `WAIT` | at any time | yes |
//! | the users, the cluster version, the cluster time, eviction, a leader, capacity for a write or a message | after [`GRACE`] | no |
//!
//! The waits for the command budget, for a hand-off to blocked clients and between logins take a second at most.
//! A command that waits for the input budget has not been received. A write that has been proposed runs to its end.

use std::{pin::Pin, time::Duration};

use futures_util::{FutureExt, future::poll_immediate};
use tokio::time::timeout;

use crate::net::Duplex;

/// A client that closes its connection this soon has sent a command without waiting for the reply, as `nc` does.
/// Redis would have executed that command already.
const GRACE: Duration = Duration::from_millis(50);

/// When the sender of a request counts as gone.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Departure<'a> {
    /// The node itself has made the request.
    Never,
    AnyClose(&'a dyn Duplex),
    LateClose(&'a dyn Duplex),
}

impl Departure<'_> {
    /// The result of `wait`, or `None` if it has to wait and the client leaves meanwhile.
    pub(crate) async fn race<F: Future>(self, mut wait: Pin<&mut F>) -> Option<F::Output> {
        match poll_immediate(wait.as_mut()).await {
            None => Box::pin(self.watch(wait)).await,
            ready => ready,
        }
    }

    async fn watch<F: Future>(self, mut wait: Pin<&mut F>) -> Option<F::Output> {
        let is_closed = |stream: &dyn Duplex| stream.closed_by_peer().now_or_never().is_some();
        let stream = match self {
            Self::Never => return Some(wait.await),
            Self::AnyClose(stream) => stream,
            Self::LateClose(stream) => match timeout(GRACE, wait.as_mut()).await {
                Ok(output) => return Some(output),
                Err(_) if is_closed(stream) => return Some(wait.await),
                Err(_) => stream,
            },
        };
        tokio::select! {
            biased;
            () = stream.closed_by_peer() => None,
            // A close behind unread input is noticed only from time to time.
            output = wait => (!is_closed(stream)).then_some(output),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use paxos_transports::tcp::Stream;
    use tokio::{
        net::{TcpListener, TcpStream},
        time::sleep,
    };

    use super::*;

    #[tokio::test]
    async fn only_a_close_after_the_grace_period_drops_a_command_that_redis_would_have_executed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let stream = Stream::from(listener.accept().await.unwrap().0);
        let mut wait = pin!(std::future::pending::<()>());
        let mut race = pin!(Departure::LateClose(&stream).race(wait.as_mut()));
        for _ in 0..2 {
            assert_eq!(poll_immediate(race.as_mut()).await, None);
            sleep(2 * GRACE).await;
        }
        drop(client);
        assert_eq!(race.await, None);

        assert_eq!(Departure::LateClose(&stream).race(pin!(sleep(2 * GRACE))).await, Some(()));
        assert_eq!(Departure::AnyClose(&stream).race(pin!(std::future::pending::<()>())).await, None);
    }
}
