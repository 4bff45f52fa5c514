//! A stream keeps its pending entries, the order of its releases and its idempotent IDs on every way in and out.

use std::fs;

use kvstore_testkit::{Cluster, has_tool};
use redis::{Connection, Value, cmd};

use super::{flush, follow::Import, from_redis::Redis, kvstore, output_text, run_commands};

const REDIS: &str = "redis-server-8";

const HISTORY: &str = "XGROUP CREATE x g 0 MKSTREAM; XCFGSET x IDMP-DURATION 9999; XADD x 1 a 1; XADD x 2 a 2; XADD x 3 a 3;
    XADD x 4 a 4; XADD x 5 a 5; XADD x 6 a 6; XADD x IDMP p one * a 7; XREADGROUP GROUP g c STREAMS x >;
    XADD x 9999999999999 a 8; XIDMPRECORD x q two 9999999999999; XNACK x g FAIL IDS 3 6 3 2; XNACK x g FATAL IDS 1 5;
    XTRIM x MINID 2; XDEL x 3 4 9999999999999";

/// Everything that a consumer and a producer can observe, except times. Changes the stream.
const OBSERVE: &str = "
    local seen = {redis.call('XRANGE', 'x', '-', '+'), redis.call('XPENDING', 'x', 'g'), redis.call('XINFO', 'GROUPS', 'x')}
    for _, entry in ipairs(redis.call('XREADGROUP', 'GROUP', 'g', 'd', 'CLAIM', 9999999, 'STREAMS', 'x', '>')[1][2]) do
        table.insert(seen, {entry[1], entry[4] > 1})
    end
    table.insert(seen, redis.call('XADD', 'x', 'IDMP', 'p', 'one', '*', 'a', 7))
    table.insert(seen, redis.call('XADD', 'x', 'IDMP', 'q', 'two', '*', 'a', 8))
    return seen";

fn observe(mut server: Connection) -> Value {
    cmd("EVAL").arg(&[OBSERVE, "1", "x"]).query(&mut server).expect("the script runs")
}

fn copy(mut from: Connection, mut to: Connection) -> Connection {
    let payload: Vec<u8> = cmd("DUMP").arg("x").query(&mut from).expect("a payload");
    cmd("RESTORE").arg(("x", 0, payload, "REPLACE")).exec(&mut to).expect("the payload is valid");
    to
}

fn succeed(cluster: &Cluster, args: &[&str]) {
    let output = kvstore(cluster, args);
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
fn every_copy_of_a_stream_behaves_like_the_original_in_redis() {
    if !has_tool(REDIS) {
        return;
    }
    let cluster = Cluster::start(1, &[]);
    let source = Redis::of(REDIS, "appendonly yes\nappendfsync always");
    let other = Redis::of(REDIS, "sanitize-dump-payload yes");
    let file = |name: &str| source.directory.path().join(name).display().to_string();
    let mut copies = Vec::new();

    let import = Import::in_sync(&cluster, &source.url());
    source.run(HISTORY);
    import.signal("-TERM");
    import.assert_exit(0, "no differences");
    succeed(&cluster, &["backup", "save", &file("backup")]);
    succeed(&cluster, &["export", &file("export")]);
    copies.push(("DUMP".into(), observe(copy(cluster.connect(1), other.connect()))));
    copies.push(("--follow".into(), observe(cluster.connect(1))));
    copies.push(("RESTORE".into(), observe(copy(source.connect(), cluster.connect(1)))));
    copies.push(("--restore".into(), observe(Cluster::start(1, &["--restore", &file("backup")]).connect(1))));

    let mut piped = other.connect();
    run_commands(&mut piped, "FLUSHALL");
    let commands =
        [b"CLIENT REPLY OFF\r\n", &fs::read(file("export")).expect("a file")[..], b"CLIENT REPLY ON\r\n"];
    piped
        .send_packed_command(&commands.concat())
        .and_then(|()| piped.recv_response())
        .expect("the commands are sent");
    copies.push(("export".into(), observe(piped)));

    source.run("ACL SETUSER scan on nopass ~* +@all -sync -psync");
    for input in
        [source.url(), source.url().replace("//", "//scan:any@"), file("appendonlydir"), file("backup")]
    {
        flush(&cluster);
        succeed(&cluster, &["import", &input]);
        succeed(&cluster, &["import", "--verify", &input]);
        copies.push((input, observe(cluster.connect(1))));
    }
    let original = observe(source.connect());
    for (way, copy) in copies {
        assert_eq!(copy, original, "{way}");
    }
}
