//! `member step-time`: steps cluster time to the clocks of most nodes.

use std::{
    io::{self, IsTerminal as _},
    sync::Arc,
};

use paxos::internal::tasks::spawn_blocking;

use super::options::{ClientOptions, OutputFormat};
use crate::{
    admin::{Action, Outcome, Protocol, client::exit_status},
    failure::{Failure, Result},
    terminal::{eprint_line, print_json, print_line},
};

pub(super) async fn run(options: &ClientOptions, protocol: Arc<dyn Protocol>) -> Result {
    let client = options.client(protocol);
    let mut outcomes = Vec::new();
    let asks = io::stdin().is_terminal();
    if asks {
        outcomes = client.execute(Action::TimeLag).await?;
    }
    let pending_ms = step_ms(&outcomes).filter(|millis| *millis > 0);
    if let Some(millis) = pending_ms {
        confirm(millis).await?;
    }
    if !asks || pending_ms.is_some() {
        outcomes = client.execute(Action::StepTime).await?;
    }
    let has_stepped = outcomes.iter().any(|outcome| outcome.changed == Some(true));
    let step_ms = step_ms(&outcomes);
    match options.output {
        OutputFormat::Json => print_json(&serde_json::json!({"stepped": has_stepped, "step_ms": step_ms})),
        OutputFormat::Table if has_stepped => {
            let by = step_ms.map_or_default(|millis| format!(" by {}", length(millis)));
            print_line!("Cluster time has stepped{by} to the clocks of most nodes.");
        }
        OutputFormat::Table => {
            print_line!("Cluster time is not behind the clocks of most nodes, so nothing has changed.");
        }
    }
    exit_status(&outcomes)
}

fn step_ms(outcomes: &[Outcome]) -> Option<u64> {
    outcomes.iter().find_map(|outcome| outcome.step_ms)
}

async fn confirm(millis: u64) -> Result<()> {
    eprint_line!(
        "Cluster time is {} behind the clocks of most nodes. Whatever is due within that time expires, and a step cannot \
         be undone. Step? [y/N]",
        length(millis)
    );
    let answer = spawn_blocking(|| io::stdin().lines().next()).await;
    match answer {
        Ok(Some(Ok(line))) if ["y", "yes"].contains(&&*line.trim().to_lowercase()) => Ok(()),
        _ => Err(Failure::error("the step was not confirmed, so nothing has changed")),
    }
}

fn length(millis: u64) -> String {
    let seconds = (millis + 500) / 1_000;
    match [seconds / 86_400, seconds / 3_600 % 24, seconds / 60 % 60] {
        [0, 0, 0] => format!("{:.1} s", millis as f64 / 1e3),
        [0, 0, minutes] => format!("{minutes} min {} s", seconds % 60),
        [0, hours, minutes] => format!("{hours} h {minutes} min"),
        [days, hours, _] => format!("{days} d {hours} h"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_length_has_its_two_greatest_units() {
        let lengths = [1_240, 599_980, 57_600_000, 90_000_000].map(super::length);
        assert_eq!(lengths, ["1.2 s", "10 min 0 s", "16 h 0 min", "1 d 1 h"]);
    }
}
