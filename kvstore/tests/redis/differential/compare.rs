//! Sends the same commands to two servers and records the replies that differ.

use std::{collections::BTreeMap, fmt};

use kvstore_testkit::wire::{Client, Command, Reply, command, shown};

use super::{commands, random::Random, same};

/// The maximum pipeline length.
const MAX_PIPELINE: usize = 40;

/// How commands are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// As plain commands.
    Direct,
    /// Wrapped in a script, which receives the reply in the client's protocol version and returns it.
    Scripted,
}

/// A reply that differs between the servers.
struct Difference {
    command: Command,
    /// Earlier commands on the same keys, most recent first.
    before: Vec<Command>,
    theirs: Reply,
    ours: Reply,
}

/// Differences grouped by kind, each with a count and the shortest example.
#[derive(Default)]
pub(crate) struct Differences(BTreeMap<String, (usize, Difference)>);

impl Differences {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.values().map(|(count, _)| count).sum()
    }

    fn add(&mut self, found: Difference) {
        let of = |reply: &Reply| match reply.kind() {
            b'-' => reply.line.iter().take(40).map(|byte| char::from(*byte)).collect(),
            kind => char::from(kind).to_string(),
        };
        let name = String::from_utf8_lossy(&found.command[0]).to_uppercase();
        let kind = format!("{name} {} {}", of(&found.theirs), of(&found.ours));
        let length = |of: &Difference| {
            of.command.iter().chain(of.before.iter().flatten()).map(Vec::len).sum::<usize>()
        };
        match self.0.get_mut(&kind) {
            None => _ = self.0.insert(kind, (1, found)),
            Some((count, shortest)) => {
                *count += 1;
                if length(&found) < length(shortest) {
                    *shortest = found;
                }
            }
        }
    }
}

impl fmt::Display for Differences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = |command: &Command| command.iter().map(|word| shown(word)).collect::<Vec<_>>().join(" ");
        for (count, Difference { command, before, theirs, ours }) in self.0.values() {
            writeln!(f, "\n{count} x {}\n    redis {theirs}\n    ours  {ours}", line(command))?;
            for earlier in before.iter().take(4) {
                writeln!(f, "    after {}", line(earlier))?;
            }
        }
        Ok(())
    }
}

/// The connections to both servers, and their state.
struct Comparison {
    theirs: Client,
    ours: Client,
    version: &'static str,
    mode: Mode,
    /// Whether Redis is 7.4 or later, where hash fields have TTLs and a group's lag excludes trimmed entries.
    is_recent: bool,
    /// The commands queued since `MULTI`.
    queued: Vec<Command>,
    found: Differences,
}

/// Sends about `count` random commands and compares the replies.
pub(crate) fn run(
    [mut theirs, ours]: [Client; 2],
    version: &'static str,
    mode: Mode,
    seed: u64,
    count: u64,
) -> Differences {
    let is_recent = theirs.knows("HEXPIRE");
    let is_redis_8 = theirs.knows("INCREX");
    let is_valkey = !is_redis_8 && theirs.knows("DELIFEQ");
    let mut comparison = Comparison {
        theirs,
        ours,
        version,
        mode,
        is_recent,
        queued: Vec::new(),
        found: Differences::default(),
    };
    let mut random = Random::new(seed);
    comparison.reset();
    let mut sent = 0;
    while sent < count {
        let mut pipeline = Vec::new();
        for _ in 0..=random.below(MAX_PIPELINE) {
            match mode {
                _ if is_valkey => pipeline.push(commands::of_valkey(&mut random)),
                _ if is_recent && random.one_in(12) => pipeline.push(commands::field_ttl(&mut random)),
                _ if is_redis_8 && random.one_in(2) => pipeline.push(commands::of_redis_8(&mut random)),
                Mode::Direct => pipeline.extend(commands::next(&mut random)),
                Mode::Scripted => pipeline.push(commands::ordinary(&mut random)),
            }
        }
        sent += pipeline.len() as u64;
        let are_equal =
            comparison.send(&pipeline) && (!random.one_in(5) || comparison.have_same_data(&pipeline));
        if !are_equal || random.one_in(100) {
            comparison.reset();
        }
    }
    comparison.found
}

impl Comparison {
    fn reset(&mut self) {
        self.queued.clear();
        for client in [&mut self.theirs, &mut self.ours] {
            client.ask(command("DISCARD"));
            for line in [&format!("HELLO {}", self.version), "UNWATCH", "FLUSHALL", "SELECT 0"] {
                let reply = client.ask(command(line));
                assert!(!reply.is_error(), "{line}: {reply}");
            }
            client.ask(vec![b"CLIENT".into(), b"SETNAME".into(), vec![]]);
        }
    }

    fn as_sent(&self, command: &Command) -> Command {
        let script = format!("redis.setresp({}) return redis.pcall(unpack(ARGV))", self.version);
        match self.mode {
            Mode::Direct => command.clone(),
            Mode::Scripted => [&["EVAL", &script, "0"].map(Vec::from)[..], command].concat(),
        }
    }

    /// Returns whether all replies match. Only the first difference is recorded, since it may cause the later
    /// ones.
    fn send(&mut self, pipeline: &[Command]) -> bool {
        let sent: Vec<_> = pipeline.iter().map(|command| self.as_sent(command)).collect();
        self.theirs.send(&sent);
        self.ours.send(&sent);
        let mut are_equal = true;
        for (at, command) in pipeline.iter().enumerate() {
            let mut theirs = self.theirs.reply();
            let mut ours = self.ours.reply();
            if self.mode == Mode::Scripted {
                [&mut theirs, &mut ours].into_iter().for_each(same::sort_maps);
            }
            if !self.is_recent {
                [&mut theirs, &mut ours].into_iter().for_each(same::forget_lag);
            }
            if are_equal && !same::are_equivalent(command, &self.queued, &theirs, &ours) {
                are_equal = false;
                if !same::must_differ(command, &self.queued, &theirs, &ours) {
                    self.note(command, &pipeline[..at], theirs.clone(), ours);
                }
            }
            match &command[0].to_ascii_uppercase()[..] {
                _ if theirs.line == b"+QUEUED\r\n" => self.queued.push(command.clone()),
                b"EXEC" | b"DISCARD" => self.queued.clear(),
                _ => {}
            }
        }
        are_equal
    }

    /// Whether both servers have the same keys, values and TTLs in every database that the commands use.
    fn have_same_data(&mut self, pipeline: &[Command]) -> bool {
        // If the pipeline has left a transaction open, the commands below would only be queued.
        for client in [&mut self.theirs, &mut self.ours] {
            if !client.ask(command("DISCARD")).is_error() {
                self.queued.clear();
            }
        }
        ["7", "2", "1", "0"].iter().all(|database| {
            let select = command(&format!("SELECT {database}"));
            self.theirs.ask(select.clone());
            self.ours.ask(select);
            self.have_same_database(pipeline)
        })
    }

    fn have_same_database(&mut self, pipeline: &[Command]) -> bool {
        let all = command("KEYS *");
        let theirs = self.theirs.ask(all.clone());
        let ours = self.ours.ask(all.clone());
        if !same::are_equivalent(&all, &[], &theirs, &ours) {
            self.note(&all, pipeline, theirs, ours);
            return false;
        }
        let about = |key: &Reply| {
            let lines =
                ["GET", "PEXPIRETIME", "HGETALL", "SMEMBERS", "LRANGE 0 -1", "ZRANGE 0 -1 WITHSCORES"];
            lines.map(|line| {
                let mut question = command(line);
                question.insert(1, key.text.clone());
                question
            })
        };
        let questions: Vec<Command> = theirs.items.iter().flat_map(about).collect();
        self.theirs.send(&questions);
        self.ours.send(&questions);
        let mut are_equal = true;
        for question in questions {
            let theirs = self.theirs.reply();
            let ours = self.ours.reply();
            if !same::are_equivalent(&question, &[], &theirs, &ours) {
                are_equal = false;
                self.note(&question, pipeline, theirs, ours);
            }
        }
        are_equal
    }

    fn note(&mut self, command: &Command, sent: &[Command], theirs: Reply, ours: Reply) {
        let names_same =
            |earlier: &&Command| earlier[1..].iter().any(|argument| command[1..].contains(argument));
        let of_transaction = command[0].eq_ignore_ascii_case(b"EXEC");
        let before =
            sent.iter().rev().filter(|earlier| of_transaction || names_same(earlier)).cloned().collect();
        self.found.add(Difference { command: command.clone(), before, theirs, ours });
    }
}
