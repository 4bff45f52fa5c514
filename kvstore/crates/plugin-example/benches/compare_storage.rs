//! Compares the log with the built-in backends.

fn main() {
    paxos_benches::storage::Comparison::of_built_in().with_plugins(plugin_example::PLUGINS).run();
}
