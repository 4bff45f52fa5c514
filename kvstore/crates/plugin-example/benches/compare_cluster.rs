//! Compares three nodes on the plug-ins with three on the built-in backends and transports.

fn main() {
    paxos_benches::cluster::Comparison::of_built_in().with_plugins(plugin_example::PLUGINS).run();
}
