//! Compares the built-in backends and transports in a three-node cluster; see `paxos_benches::cluster`.

fn main() {
    paxos_benches::cluster::Comparison::of_built_in().run();
}
