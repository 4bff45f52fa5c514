//! Tests of the list commands.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::{index::*, push_pop::*};
use crate::{
    Operation, Record,
    op::{PEXPIREAT, TYPE},
    testing::{new_store, run, store_before_v4},
    types::list::End,
};

const KEYS: [&str; 2] = ["a", "b"];

fn array(elements: impl ExactSizeIterator<Item = String>) -> String {
    let header = format!("*{}\r\n", elements.len());
    elements.fold(header, |array, element| array + &bulk(&element))
}

fn bulk(element: &str) -> String {
    format!("${}\r\n{element}\r\n", element.len())
}

#[derive(Clone, Debug)]
enum Step {
    Push(usize, End, Vec<String>),
    Pop(usize, End, usize),
    Move([usize; 2], [End; 2]),
    Insert(usize, bool, String, String),
    Remove(usize, i64, String),
    Trim(usize, i64, i64),
    Set(usize, i64, String),
    Find(usize, String, i64),
    Freeze,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || 0..KEYS.len();
    let end = || prop_oneof![Just(End::Left), Just(End::Right)];
    let element = || prop_oneof![9 => "[a-d]", 1 => "[x-z]{0,3000}"];
    let position = || prop_oneof![-9..9_i64, -400..400_i64];
    prop_oneof![
        8 => (key(), end(), prop::collection::vec(element(), 1..40)).prop_map(|(key, end, elements)| Step::Push(key, end, elements)),
        3 => (key(), end(), 0..20_usize).prop_map(|(key, end, count)| Step::Pop(key, end, count)),
        2 => ([key(), key()], [end(), end()]).prop_map(|(keys, ends)| Step::Move(keys, ends)),
        2 => (key(), any::<bool>(), element(), element()).prop_map(|(key, after, pivot, new)| Step::Insert(key, after, pivot, new)),
        1 => (key(), -9..9_i64, element()).prop_map(|(key, count, element)| Step::Remove(key, count, element)),
        1 => (key(), position(), position()).prop_map(|(key, first, last)| Step::Trim(key, first, last)),
        1 => (key(), position(), element()).prop_map(|(key, position, element)| Step::Set(key, position, element)),
        1 => (key(), element(), -5..5_i64).prop_map(|(key, element, rank)| Step::Find(key, element, rank)),
        1 => Just(Step::Freeze),
    ]
}

/// Resolves an index that may be negative.
fn wrapped(position: i64, length: usize) -> i64 {
    if position < 0 { position + length as i64 } else { position }
}

/// Applies a step to the model. Returns the equivalent operation, its operands and the expected reply.
fn expected(model: &mut [VecDeque<String>], step: Step) -> (Operation, Vec<String>, String) {
    let name = |key: usize| KEYS[key].to_owned();
    let word = |end: End| if end == End::Left { "left" } else { "right" }.to_owned();
    let pop = |list: &mut VecDeque<String>, end: End| match end {
        End::Left => list.pop_front(),
        End::Right => list.pop_back(),
    };
    let push = |list: &mut VecDeque<String>, end: End, element: String| match end {
        End::Left => list.push_front(element),
        End::Right => list.push_back(element),
    };
    match step {
        Step::Push(key, end, elements) => {
            elements.iter().for_each(|element| push(&mut model[key], end, element.clone()));
            let operation = if end == End::Left { LPUSH } else { RPUSH };
            let arguments = [name(key)].into_iter().chain(elements).collect();
            (operation, arguments, format!(":{}\r\n", model[key].len()))
        }
        Step::Pop(key, end, count) => {
            let is_missing = model[key].is_empty();
            let popped: Vec<_> = (0..count).map_while(|_| pop(&mut model[key], end)).collect();
            let reply = if is_missing { "*-1\r\n".into() } else { array(popped.into_iter()) };
            (if end == End::Left { LPOP } else { RPOP }, vec![name(key), count.to_string()], reply)
        }
        Step::Move([source, target], [from, to]) => {
            let moved = pop(&mut model[source], from);
            let reply = moved.as_deref().map_or("_\r\n".into(), bulk);
            moved.into_iter().for_each(|element| push(&mut model[target], to, element));
            (LMOVE, vec![name(source), name(target), word(from), word(to)], reply)
        }
        Step::Insert(key, after, pivot, new) => {
            let list = &mut model[key];
            let reply = match list.iter().position(|element| *element == pivot) {
                Some(at) => {
                    list.insert(at + usize::from(after), new.clone());
                    list.len() as i64
                }
                None if list.is_empty() => 0,
                None => -1,
            };
            let side = if after { "after" } else { "before" }.to_owned();
            (LINSERT, vec![name(key), side, pivot, new], format!(":{reply}\r\n"))
        }
        Step::Remove(key, count, removed) => {
            let list = &mut model[key];
            let matching = list.iter().enumerate().filter(|(_, element)| **element == removed);
            let mut matches: Vec<usize> = matching.map(|(at, _)| at).collect();
            if count < 0 {
                matches.reverse();
            }
            matches.truncate(if count == 0 { usize::MAX } else { count.unsigned_abs() as usize });
            matches.sort_unstable();
            matches.iter().rev().for_each(|at| _ = list.remove(*at));
            (LREM, vec![name(key), count.to_string(), removed], format!(":{}\r\n", matches.len()))
        }
        Step::Trim(key, first, last) => {
            let list = &mut model[key];
            let from = wrapped(first, list.len());
            let to = wrapped(last, list.len());
            let mut at = -1;
            list.retain(|_| {
                at += 1;
                (from..=to).contains(&at)
            });
            (LTRIM, vec![name(key), first.to_string(), last.to_string()], "+OK\r\n".into())
        }
        Step::Set(key, position, element) => {
            let list = &mut model[key];
            let found_at = usize::try_from(wrapped(position, list.len())).ok();
            let is_missing = list.is_empty();
            let reply = match found_at.and_then(|found_at| list.get_mut(found_at)) {
                Some(old) => {
                    old.clone_from(&element);
                    "+OK\r\n"
                }
                None if is_missing => "ERR no such key",
                None => "ERR index out of range",
            };
            let reply = reply.to_owned();
            (LSET, vec![name(key), position.to_string(), element], reply)
        }
        Step::Find(key, element, rank) => {
            let rank = if rank == 0 { 1 } else { rank };
            let matching = model[key].iter().enumerate().filter(|(_, other)| **other == element);
            let mut matches: Vec<_> = matching.map(|(at, _)| at).collect();
            if rank < 0 {
                matches.reverse();
            }
            let found = matches.get(rank.unsigned_abs() as usize - 1);
            let reply = found.map_or("_\r\n".into(), |found_at| format!(":{found_at}\r\n"));
            (LPOS, vec![name(key), element, "rank".into(), rank.to_string()], reply)
        }
        Step::Freeze => (LLEN, vec![name(0)], format!(":{}\r\n", model[0].len())),
    }
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(24))]

    /// After any steps, a list matches the model, an empty list has no key, and snapshots are unchanged.
    #[test]
    #[ignore = "slow"]
    fn a_list_behaves_like_a_deque(steps in prop::collection::vec(step(), 0..60)) {
        let mut store = new_store();
        let mut model = vec![VecDeque::new(); KEYS.len()];
        let mut frozen = Vec::new();
        for step in steps {
            if matches!(step, Step::Freeze) {
                frozen.push((store.clone(), model.clone()));
            }
            let (operation, arguments, reply) = expected(&mut model, step);
            let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
            prop_assert_eq!(run(&mut store, operation, &arguments), reply);
        }
        frozen.push((store, model));
        for (mut store, model) in frozen {
            for (key, list) in KEYS.iter().zip(model) {
                prop_assert_eq!(store.space.get(key.as_bytes()).is_none(), list.is_empty());
                prop_assert_eq!(run(&mut store, LRANGE, &[key, "0", "-1"]), array(list.into_iter()));
            }
        }
    }
}

#[test]
fn rotating_a_list_of_one_element_keeps_its_ttl() {
    let mut store = new_store();
    run(&mut store, RPUSH, &["a", "x"]);
    store.space.clock = 1;
    run(&mut store, PEXPIREAT, &["a", "5000"]);
    assert_eq!(run(&mut store, LMOVE, &["a", "a", "left", "right"]), "$1\r\nx\r\n");
    assert_eq!(store.space.get(b"a").and_then(Record::expires_at), Some(5_000));
}

#[test]
fn elements_that_exceed_the_reply_size_are_rejected_and_kept() {
    let mut store = store_before_v4();
    let element = "x".repeat(15 << 20);
    for _ in 0..5 {
        run(&mut store, RPUSH, &["a", &element]);
    }
    for (operation, arguments) in [(LRANGE, ["a", "0", "-1"].as_slice()), (LPOP, &["a", "5"])] {
        let refused = run(&mut store, operation, arguments);
        assert!(refused.starts_with("ERR the elements have "), "{}", &refused[..80]);
    }
    assert_eq!(run(&mut store, LLEN, &["a"]), ":5\r\n");
}

/// Blocking commands behave this way in transactions and scripts.
#[test]
fn blocking_commands_reply_immediately() {
    let mut store = new_store();
    for (operation, arguments, reply) in [
        (BLPOP, ["a", "b", "0"].as_slice(), "*-1\r\n"),
        (BLMOVE, &["a", "b", "left", "right", "0"], "_\r\n"),
        (RPUSH, &["b", "1", "2", "3", "4", "5"], ":5\r\n"),
        (BLPOP, &["a", "b", "x"], "ERR timeout is not a float or out of range"),
        (BLPOP, &["a", "b", "0"], "*2\r\n$1\r\nb\r\n$1\r\n1\r\n"),
        (BRPOP, &["a", "b", "0"], "*2\r\n$1\r\nb\r\n$1\r\n5\r\n"),
        (
            BLMPOP,
            &["0", "2", "a", "b", "right", "count", "2"],
            "*2\r\n$1\r\nb\r\n*2\r\n$1\r\n4\r\n$1\r\n3\r\n",
        ),
        (BRPOPLPUSH, &["b", "a", "0"], "$1\r\n2\r\n"),
        (TYPE, &["b"], "+none\r\n"),
    ] {
        assert_eq!(run(&mut store, operation, arguments), reply, "{arguments:?}");
    }
}
