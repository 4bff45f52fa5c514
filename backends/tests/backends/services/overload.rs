//! Reads never take the threads that a node needs for its commands.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::join_all};
use paxos_backends::sql::{Options, sqlx};
use tokio::sync::Semaphore;

use super::sql::{Replica, TABLE, insert, rows};

const RUNNING: usize = 32;
const WAITING: usize = 4096;

/// Starts as many reads as may run, and drops their futures. They end when the result is closed.
fn saturate(replica: &Replica) -> Arc<Semaphore> {
    let end = Arc::new(Semaphore::new(0));
    for _ in 0..RUNNING {
        let end = Arc::clone(&end);
        let read = replica.database.read(async move |_| Ok(end.acquire().await.is_err()));
        assert!(read.now_or_never().is_none());
    }
    end
}

fn with_timeout(query_timeout: Duration) -> Replica {
    let mut options = Options::default();
    options.query_timeout = query_timeout;
    Replica::with_options(TABLE, options)
}

#[test]
fn excess_reads_wait_without_a_thread_or_are_refused() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().max_blocking_threads(RUNNING + 1).build().unwrap();
    let _entered = runtime.enter();
    let mut replica = with_timeout(Duration::MAX);
    let end = saturate(&replica);
    let database = replica.database.clone();
    let read = || Box::pin(database.read(async |db| rows(db, "SELECT k FROM t".into()).await));
    let mut waiting: Vec<_> = (0..WAITING).map(|_| read()).collect();
    let all_wait = waiting.iter_mut().all(|read| read.now_or_never().is_none());
    let excess = read().now_or_never();

    let verified = runtime.block_on(database.verify());
    let applied =
        runtime.block_on(runtime.spawn_blocking(move || replica.call([insert(7)]).map(|_| replica)));
    waiting.truncate(40);
    end.close();
    assert!(all_wait && matches!(excess, Some(Err(sqlx::Error::PoolTimedOut))), "{excess:?}");
    verified.unwrap();
    let _replica = applied.unwrap().unwrap();
    for answer in runtime.block_on(join_all(waiting)) {
        assert_eq!(answer.unwrap(), "7");
    }
}

#[tokio::test]
async fn a_read_waits_no_longer_than_a_query_may_run() {
    let replica = with_timeout(Duration::from_millis(1));
    let end = saturate(&replica);
    let read = replica.database.read(async |_| Ok(())).await;
    end.close();
    assert!(matches!(read, Err(sqlx::Error::PoolTimedOut)), "{read:?}");
}
