//! Strings of megabytes, up to the maximum size.

use kvstore_testkit::{
    Cluster, RedisServer, search,
    wire::{Client, Command, command},
};

/// Sends each command directly, in a script or in a transaction, and compares the replies.
fn compare(commands: impl IntoIterator<Item = Command>) {
    let Some(redis) = RedisServer::start() else { return };
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut theirs = Client::of_redis(redis.connect());
    let mut ours = Client::of_node(cluster.resp[0]);
    for (number, words) in commands.into_iter().enumerate() {
        let shown = words.iter().take(6).map(|word| word[..word.len().min(20)].escape_ascii().to_string());
        let shown = shown.collect::<Vec<_>>().join(" ");
        let sent = match number % 3 {
            1 => {
                vec![[command("EVAL return(redis.pcall(unpack(ARGV))) 0"), words].concat()]
            }
            2 => vec![command("MULTI"), words, command("EXEC")],
            _ => vec![words],
        };
        theirs.send(&sent);
        ours.send(&sent);
        for _ in &sent {
            let theirs = theirs.reply();
            let ours = ours.reply();
            assert!(
                theirs == ours,
                "command {number}, {shown}:\n{:.200}\n{:.200}",
                theirs.to_string(),
                ours.to_string()
            );
        }
    }
}

#[test]
#[ignore = "needs tools"]
fn random_commands_on_long_strings_get_the_same_replies_as_in_redis() {
    let mut random = fastrand::Rng::with_seed(search::seed(1));
    let random_command = |_| {
        let [key, other] = [(); 2].map(|()| random.choice(["a", "b", "c"]).expect("a key"));
        // Offsets are close together, so that commands touch overlapping bytes.
        let at = random.choice([0, 16_300, 129_000, 1 << 20]).expect("an offset") + random.usize(..200);
        let bit = at * 8 + random.usize(..8);
        let len = random.choice([1, 70, 9_000]).expect("a length");
        let flag = random.u8(..2);
        let operation = random.choice(["AND", "OR", "XOR"]).expect("an operation");
        let line = match random.u8(..40) {
            0 => format!("DEL {key}"),
            1 => format!("BITOP {operation} {key} {key} {other}"),
            2 => format!("GET {key}"),
            3 => format!("COPY {key} {other} REPLACE"),
            4 => format!("EXPIRE {key} 100000"),
            5..8 => format!("APPEND {key} VALUE"),
            8..14 => format!("SETRANGE {key} {at} VALUE"),
            14..19 => format!("SETBIT {key} {bit} {flag}"),
            19..24 => format!("BITFIELD {key} INCRBY i61 {bit} {} GET u9 {}", random.i32(..), bit + 60),
            24..30 => format!("GETRANGE {key} {at} {}", at + len),
            30..33 => format!("BITCOUNT {key} {bit} {} BIT", bit + len * 8),
            33..36 => format!("BITPOS {key} {flag} {at}"),
            36..38 => format!("GETBIT {key} {bit}"),
            _ => format!("STRLEN {key}"),
        };
        let mut value = vec![0; len];
        random.fill(&mut value);
        command(&line).into_iter().map(|word| if word == b"VALUE" { value.clone() } else { word }).collect()
    };
    compare((0..600).map(random_command));
}

#[test]
#[ignore = "needs tools"]
fn a_string_grows_to_the_same_maximum_size_as_in_redis() {
    let lines = [
        "SETBIT k 4294967295 1",
        "SETBIT k 4294967296 1",
        "SETBIT k 700000000 1",
        "STRLEN k",
        "APPEND k x",
        "SETRANGE k 536870911 xy",
        "SETRANGE k 536870908 xy",
        "BITFIELD k INCRBY u16 #268435455 7",
        "GETRANGE k -9 -1",
        "BITPOS k 1",
        "GETBIT k 700000000",
        "EXPIRE k 100000",
        "BITCOUNT k",
        "INCR k",
        "PFCOUNT k",
        "OBJECT ENCODING k",
    ];
    compare(lines.map(command));
}
