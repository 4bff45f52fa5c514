//! Compares the built-in storage backends; see `paxos_benches::storage`.

fn main() {
    paxos_benches::storage::Comparison::of_built_in().run();
}
