//! A service's part in `demo`.

use clap::Args;

use crate::common::{
    Program,
    cli::{
        demo::{DemoOptions, DemoProgram},
        terminal::print_line,
    },
};

#[derive(Debug, Args)]
pub(super) struct Options {
    #[command(flatten)]
    pub(super) cluster: DemoOptions,
    /// More flags for each node's 'serve'
    #[arg(last = true)]
    pub(super) flags: Vec<String>,
}

pub(super) struct Service {
    pub(super) program: Program,
    pub(super) flags: Vec<String>,
}

impl DemoProgram for Service {
    fn flags(&self, options: &DemoOptions, node: u16) -> Vec<String> {
        [&["--listen".into(), options.clients(node)], &self.flags[..]].concat()
    }

    fn endpoint(&self, options: &DemoOptions, node: u16) -> String {
        options.http(node)
    }

    fn print_examples(&self, options: &DemoOptions) {
        let urls: Vec<_> =
            (1..=options.nodes).map(|node| format!("http://{}", options.clients(node))).collect();
        print_line!("routes  {}", urls.join("  "));
        print_line!("\ntry     {} status --endpoints {}", self.program, options.http(1));
    }
}
