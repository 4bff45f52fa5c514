//! Repeatedly kills all nodes and restarts one well before the others. That node rejects commands while it is
//! alone, and starts serving in the middle of its clients' pipelines.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    block_on, number,
    run::{NODES, Run, directory},
};

async fn restart_all(run: &mut Run, rounds: u64) -> Result<(), String> {
    for first in (1..=NODES).cycle().take(rounds as usize) {
        run.wait_until_serving().await?;
        sleep(Duration::from_secs(1)).await;
        run.nemesis.log(&format!("all nodes are killed, and {first} starts first"));
        run.nodes.ids().for_each(|node| run.nodes.kill(node));
        // With these timeouts, the node rejects a command after 1.4 s.
        run.nodes.start_node_with(first, &["--election-timeout", "200ms", "--heartbeat-interval", "40ms"]);
        sleep(Duration::from_millis(1_600)).await;
        run.nodes.heal();
    }
    Ok(())
}

#[test]
fn transactions_stay_isolated_while_all_nodes_restart() {
    block_on(async {
        let mut run = Run::start("wal", number("KVSTORE_CHAOS_SEED", 1), directory()).await;
        let outcome = restart_all(&mut run, number("KVSTORE_CHAOS_SECONDS", 8) / 2).await;
        run.finish(outcome).await;
    });
}
