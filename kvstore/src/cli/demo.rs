//! `kvstore demo`: a local cluster to experiment with.

use std::time::Duration;

use async_trait::async_trait;
use clap::{Args, FromArgMatches as _};
use kvstore_engine::Shards;
use paxos_server::cli::{Demo, DemoOptions};

use super::bench::{generator, options::BenchOptions, target::Target};
use crate::cli::lines::print_line;

#[derive(Clone, Debug, Args)]
pub(super) struct Store {
    /// The number of groups that the keys are sharded over
    #[arg(long, default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(Shards::MAX_GROUPS)))]
    groups: u16,
}

#[async_trait(?Send)]
impl Demo for Store {
    fn flags(&self, options: &DemoOptions, node: u16) -> Vec<String> {
        vec!["--resp".into(), options.clients(node), "--groups".into(), self.groups.to_string()]
    }

    fn endpoint(&self, options: &DemoOptions, node: u16) -> String {
        options.clients(node)
    }

    fn print_examples(&self, options: &DemoOptions) {
        let port = |node: u16| options.base_port + node.min(options.nodes) - 1;
        print_line!("\ntry     redis-cli -p {} set greeting hello", port(1));
        print_line!("        redis-cli -p {} get greeting", port(2));
        print_line!("        redis-benchmark -p {} -t set,get -n 100000 -c 50 -P 16 -q", port(3));
    }

    fn keys(&self) -> &'static str {
        "b benchmark, "
    }

    async fn on_key(&self, key: &str, endpoints: &[String]) -> bool {
        if key == "b" {
            bench(endpoints).await;
        }
        key == "b"
    }
}

async fn bench(endpoints: &[String]) {
    let flags = BenchOptions::augment_args(clap::Command::new("bench"));
    let flags = flags.get_matches_from(["bench", "--duration=5s", "--warm-up=500ms"]);
    let options = BenchOptions::from_arg_matches(&flags).expect("the flags are valid");
    print_line!("64 clients, one write of 256 bytes at a time each, for 5 s ...");
    let targets: Vec<_> = endpoints.iter().map(|address| Target::any(address)).collect();
    match generator::run(&options, &targets, Duration::from_secs(5), |_| {}).await {
        Ok(summary) => print_line!("{summary}"),
        Err(error) => print_line!("cannot generate the load: {error}"),
    }
}
