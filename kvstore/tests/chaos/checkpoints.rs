//! Kills nodes that keep values on disk while they write a checkpoint.

use std::time::Duration;

use kvstore::net::Client;
use kvstore_testkit::search;
use tokio::time::{sleep, timeout};

use crate::{
    block_on,
    run::{Run, TIMEOUT, directory},
};

async fn kill_during_checkpoints(run: &mut Run, seed: u64, kills: u64) -> Result<(), String> {
    let mut random = fastrand::Rng::with_seed(seed);
    for _ in 0..kills {
        run.wait_until_serving().await?;
        let node = random.usize(run.nodes.ids());
        let mut client =
            Client::connect(&run.nodes.resp()[node - 1], TIMEOUT).await.map_err(|error| error.to_string())?;
        // The node takes one checkpoint after another, so the kill almost always interrupts one.
        let checkpoints = async { while client.call(&[b"KV.SNAPSHOT", b"SAVE"]).await.is_ok() {} };
        let _ = timeout(Duration::from_millis(random.u64(20..300)), checkpoints).await;
        run.nemesis.log(&format!("node {node} is killed during a checkpoint"));
        run.nodes.kill(node);
        sleep(Duration::from_millis(random.u64(..200))).await;
        run.nodes.heal();
    }
    Ok(())
}

#[test]
fn wal_with_fjall_survives_kills_during_checkpoints() {
    block_on(async {
        let seed = search::seed(1);
        let mut run = Run::start("wal_with_fjall", seed, directory()).await;
        let outcome = kill_during_checkpoints(&mut run, seed, search::length(8)).await;
        run.finish(outcome).await;
    });
}
