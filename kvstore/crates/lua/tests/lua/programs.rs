//! Runs the programs in `programs/`. Each is followed by its expected reply. The prefix `-> ` means that
//! Redis gives the same reply; `=> ` means that it differs, for a reason stated in the program.

use kvstore_testkit::oracle::Reference;

use crate::{
    host::{Store, run},
    show::show,
};

/// A program, its expected reply, and whether Redis gives the same reply.
pub(crate) struct Program {
    pub(crate) source: String,
    pub(crate) reply: String,
    pub(crate) like_redis: bool,
}

/// Parses the programs in a file.
pub(crate) fn read(text: &str) -> Vec<Program> {
    let mut programs = Vec::new();
    let mut source = Vec::new();
    for line in text.lines() {
        match line.split_once("> ") {
            Some((mark @ ("-" | "="), reply)) => {
                let source = std::mem::take(&mut source).join("\n").trim().to_owned();
                programs.push(Program { source, reply: reply.to_owned(), like_redis: mark == "-" });
            }
            _ => source.push(line),
        }
    }
    assert!(source.iter().all(|line| line.trim().is_empty()), "no expected reply follows {source:?}");
    programs
}

/// The program files, by topic.
pub(crate) const FILES: [(&str, &str); 13] = [
    ("language", include_str!("programs/language.txt")),
    ("errors", include_str!("programs/errors.txt")),
    ("syntax", include_str!("programs/syntax.txt")),
    ("base", include_str!("programs/base.txt")),
    ("strings", include_str!("programs/strings.txt")),
    ("patterns", include_str!("programs/patterns.txt")),
    ("tables", include_str!("programs/tables.txt")),
    ("numbers", include_str!("programs/numbers.txt")),
    ("cjson", include_str!("programs/cjson.txt")),
    ("binary", include_str!("programs/binary.txt")),
    ("coroutines", include_str!("programs/coroutines.txt")),
    ("collector", include_str!("programs/collector.txt")),
    ("redis", include_str!("programs/redis.txt")),
];

const KEYS: [&str; 2] = ["k1", "k2"];
const ARGUMENTS: [&str; 2] = ["a1", "a2"];

/// Runs every program and describes those with an unexpected reply.
fn failures(mut reply_of: impl FnMut(&Program) -> Option<String>) -> String {
    let mut failures = Vec::new();
    for (file, text) in FILES {
        for program in read(text) {
            if let Some(reply) = reply_of(&program)
                && reply != program.reply
            {
                let source = &program.source;
                let expected = &program.reply;
                failures.push(format!("{file}: {source}\n  expected {expected}\n  but got  {reply}\n"));
            }
        }
    }
    failures.join("\n")
}

#[test]
fn each_program_returns_its_expected_reply() {
    let failures = failures(|program| Some(run(&mut Store::default(), &program.source, &KEYS, &ARGUMENTS)));
    assert!(failures.is_empty(), "{failures}");
}

#[test]
#[ignore = "needs tools"]
fn redis_gives_the_same_replies() {
    let Some(mut redis) = Reference::start() else { return };
    let keys = KEYS.map(str::as_bytes);
    let arguments = ARGUMENTS.map(str::as_bytes);
    let failures = failures(|program| {
        program.like_redis.then(|| show(&redis.eval(program.source.as_bytes(), &keys, &arguments)))
    });
    assert!(failures.is_empty(), "{failures}");
}
