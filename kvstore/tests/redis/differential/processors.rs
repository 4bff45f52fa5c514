//! An emulated ARM node in one cluster with native nodes.

use kvstore_testkit::{Cluster, RedisServer, search, wire::Client};

use super::compare::{self, Mode};

/// Stores the bits of each operation on each pair of unusual numbers.
const FLOATS: &str = r"
    local nan, other = struct.unpack('<dd', '\1\0\0\0\0\0\248\127\2\0\0\0\0\0\240\127')
    local numbers = {nan, other, 0 / 0, 1 / 0, -1 / 0, 0, 5e-324, 0.1, -2.5, 2 ^ 31, 2 ^ 63, -1e300}
    for _, a in ipairs(numbers) do for _, b in ipairs(numbers) do
        for _, c in ipairs({a + b, a - b, a * b + a, a / b, a % b, a ^ b, math.atan2(a, b), math.log(a), math.sin(b)}) do
            redis.call('APPEND', KEYS[1], struct.pack('<df', c, c) .. bit.tobit(c) .. tostring(c))
        end
    end end";

#[test]
#[ignore = ".ci/full arm"]
fn arm_and_x86_nodes_agree_and_open_each_others_directories() {
    let Some(redis) = RedisServer::start() else { return };
    let program = std::env::var("KVSTORE_ARM").expect("KVSTORE_ARM is the path of the build for ARM");
    // `shift` drops the native program.
    let emulator =
        ["sh", "-c", r#"shift; exec qemu-aarch64 -L /usr/aarch64-linux-gnu "$0" "$@""#, program.leak()];
    for backend in ["wal", "leveldb", "sqlite"] {
        let flags = ["--storage", backend, "--snapshot-entries", "200", "--election-timeout", "2s"];
        let mut cluster = Cluster::start(3, &flags);
        for (node, version, mode) in [(1, "2", Mode::Direct), (2, "3", Mode::Scripted)] {
            cluster.wrapper = emulator.to_vec();
            cluster.restart_with(node, &flags);
            let clients = [Client::of_redis(redis.connect()), Client::of_node(cluster.resp[node - 1])];
            let seed = search::seed(1) + backend.len() as u64;
            let found = compare::run(clients, version, mode, seed, search::length(2_000));
            assert!(found.is_empty(), "{backend}, {mode:?}, {} differences:\n{found}", found.len());
            redis::cmd("EVAL").arg((FLOATS, 1, "floats")).exec(&mut cluster.connect(3)).unwrap();
            cluster.wait_for_same_digests();

            cluster.wrapper.clear();
            cluster.restart_with(node, &flags);
            cluster.wait_for_same_digests();
        }
    }
}
