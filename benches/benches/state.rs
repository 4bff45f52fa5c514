//! A key-value service on each engine: `cargo bench -p paxos-benches --features state --bench state`.

fn main() -> std::process::ExitCode {
    // Pass your own plug-ins to add their engines.
    paxos_benches::state::compare(paxos::plugins::Plugins::default())
}
