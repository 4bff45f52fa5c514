//! Seeded random scripts that call commands. The replies and the resulting data must match Redis.

use fastrand::Rng;
use kvstore_testkit::{Cluster, oracle::Reference, search};

use super::wire::connect;

const KEYS: [&[u8]; 4] = [b"a", b"b", b"c", b"d"];

/// Command templates: `k` is a key, `v` a value, `n` a number.
const CALLS: &[&str] = &[
    "'get', k",
    "'set', k, v",
    "'set', k, v, 'nx'",
    "'set', k, v, 'xx', 'get'",
    "'set', k, v, 'ex', 1000",
    "'set', k, v, 'keepttl'",
    "'set', k, v, 'ex', 0",
    "'set', k, v, v",
    "'setnx', k, v",
    "'getset', k, v",
    "'getdel', k",
    "'getex', k, 'persist'",
    "'mset', k, v, k, n",
    "'mset', k, v, k",
    "'mget', k, k, k",
    "'append', k, v",
    "'strlen', k",
    "'getrange', k, n, n",
    "'setrange', k, n, v",
    "'incr', k",
    "'decrby', k, n",
    "'incrby', k, v",
    "'del', k, k",
    "'exists', k, k",
    "'type', k",
    "'expire', k, 1000",
    "'expire', k, -1",
    "'persist', k",
    "'dbsize'",
    "'nosuch', k",
    "'get'",
];

const VALUES: &[&str] =
    &["''", "'text'", "'7'", "'-3'", "12", "3.5", "'a\\0b'", "'nil'", "type(i)", "ARGV[1]"];

fn pick<'a>(random: &mut Rng, from: &[&'a str]) -> &'a str {
    from[random.usize(..from.len())]
}

fn call(random: &mut Rng) -> String {
    let words = pick(random, CALLS).split(' ').map(|word| match word.trim_end_matches(',') {
        "k" => word.replace('k', &format!("KEYS[{}]", random.usize(1..=KEYS.len()))),
        "v" => word.replace('v', pick(random, VALUES)),
        "n" => word.replace('n', &random.i32(-3..12).to_string()),
        _ => word.to_owned(),
    });
    let words = words.collect::<Vec<_>>().join(" ");
    let function = if random.u8(..8) == 0 { "call" } else { "pcall" };
    format!("redis.{function}({words})")
}

/// The result of each call is either added to the reply or used by later statements.
fn statement(random: &mut Rng, depth: usize) -> String {
    match random.u8(..if depth < 2 { 8 } else { 5 }) {
        5 => format!(
            "if {} then {} else {} end",
            call(random),
            block(random, depth + 1),
            block(random, depth + 1)
        ),
        6 => format!("for i = 1, {} do {} end", random.u8(..4), block(random, depth + 1)),
        7 => format!("local i = {} {}", call(random), statement(random, depth + 1)),
        _ => format!("r[#r + 1] = {} or false", call(random)),
    }
}

fn block(random: &mut Rng, depth: usize) -> String {
    (0..random.usize(1..4)).map(|_| statement(random, depth)).collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs tools"]
fn random_scripts_behave_as_in_redis() {
    let Some(mut redis) = Reference::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut ours = connect(&cluster, 1, "3");
    let seed = search::seed(1);
    let mut random = Rng::with_seed(seed);
    for number in 0..search::length(1_000) {
        let version = if random.bool() { "redis.setresp(3) " } else { "" };
        let script = format!("{version}local r, i = {{}}, 0 {} return r", block(&mut random, 0));
        let eval = [&[b"EVAL", script.as_bytes(), b"4"], &KEYS[..], &[b"argument"]].concat();
        let mget = [&[&b"MGET"[..]], &KEYS[..]].concat();
        let answers = [
            (ours.call(&eval), redis.eval(script.as_bytes(), &KEYS, &[b"argument"])),
            (ours.call(&mget), redis.line.call(&mget)),
        ];
        for (found, expected) in answers {
            assert_eq!(
                String::from_utf8_lossy(&found),
                String::from_utf8_lossy(&expected),
                "script {number} of seed {seed}: {script}"
            );
        }
    }
}
