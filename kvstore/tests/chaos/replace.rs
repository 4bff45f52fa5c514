//! Three nodes are replaced one at a time while clients write and record their histories.

use std::time::{Duration, Instant};

use kvstore_testkit::{run, search};
use tokio::time::sleep;

use crate::{
    block_on,
    run::{NODES, Run, TIMEOUT, directory},
};

/// Runs a CLI subcommand against `endpoints`.
async fn run_cli(words: &[&str], endpoints: &[String]) -> Result<(), String> {
    let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    let endpoints = endpoints.join(",");
    let output = tokio::task::spawn_blocking(move || {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        (run(&[&words[..], &["--endpoints", &endpoints]].concat()), words.join(" "))
    });
    let (output, words) = output.await.map_err(|error| error.to_string())?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() { Ok(()) } else { Err(format!("{words}: {stderr}")) }
}

async fn replace_all(run: &mut Run, length: Duration) -> Result<(), String> {
    run.wait_until_serving().await?;
    for old in 1..=NODES {
        let new = old + NODES;
        run.nemesis.log(&format!("{old} is replaced by {new}"));
        run.nodes.join(new);
        let member = format!("{new}={}", run.nodes.peer(new));
        let endpoints = run.nodes.resp().to_vec();
        let words = ["member", "replace", &old.to_string(), &member, "--timeout", "20s"];
        run_cli(&words, &endpoints).await?;
        // Leave the removed node running for a while. It answers clients with an error.
        sleep(length / 6).await;
        run.nodes.retire(old);
        run.nemesis.log(&format!("{old} has left"));
        let leader = run.nodes.leader_within(Instant::now() + TIMEOUT).await?;
        run_cli(&["leader", "transfer", &new.to_string()], &endpoints[leader - 1..leader]).await?;
        sleep(length / 6).await;
    }
    Ok(())
}

#[cfg(feature = "wal")]
#[test]
fn three_nodes_are_replaced_under_load_and_nothing_is_lost() {
    let length = Duration::from_secs(search::length(4));
    block_on(async {
        let mut run = Run::start_with_spares("wal", search::seed(5), directory(), NODES).await;
        let outcome = replace_all(&mut run, length).await;
        run.finish(outcome).await;
    });
}
