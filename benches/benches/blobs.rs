//! Read latency, write rate, write amplification, space and memory of each engine for values on disk.
//!
//! `cargo bench -p paxos-benches --features blobs --bench blobs` prints a table of all engines. Arguments
//! after `--` are criterion's: `fjall` measures only that engine.

use paxos_benches::blobs::Comparison;

fn main() {
    // Add your own engine with `.with("mine", MyBlobs::open)`.
    Comparison::of_built_in().run();
}
