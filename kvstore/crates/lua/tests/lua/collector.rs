//! Garbage collection is unobservable, and the limit on live memory is the same on every replica.

use std::{
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
    thread,
};

use bytes::BytesMut;
use fastrand::Rng;
use kvstore_lua::{
    Exhausted, FunctionLibrary, Host, Interpreter, Invocation, Limits, MemoryGate, Script, Version,
};

use crate::{
    host::{Store, reply, steps_left},
    programs, random,
    show::show,
};

const UNLIMITED: Limits = Limits { steps: u64::MAX, bytes: u64::MAX };
const LIMIT: Option<u64> = Some(256 << 10);

/// The reply of a script, and the steps that it used.
fn outcome(mut store: Store, source: &str, limits: Limits) -> (Result<String, Exhausted>, u64) {
    let reply = reply(&mut store, source.as_bytes(), &[b"k1", b"k2"], &[b"a1", b"a2"], limits);
    (reply.map(|reply| show(&reply)), limits.steps - steps_left())
}

fn within_limit(source: &str) -> Result<String, Exhausted> {
    outcome(Store::collecting(LIMIT, false), source, Limits { steps: 5_000_000, ..UNLIMITED }).0
}

#[test]
#[ignore = "slow"]
fn collecting_at_every_opportunity_changes_no_reply_and_no_cost() {
    let mut rng = Rng::with_seed(kvstore_testkit::search::seed(5));
    let listed = programs::FILES.iter().flat_map(|(_, text)| programs::read(text)).map(|it| it.source);
    let generated = (0..kvstore_testkit::search::length(1_000))
        .map(|n| if n % 2 == 0 { random::call(&mut rng) } else { random::program(&mut rng) });
    let limits = Limits { steps: 5_000, ..Limits::default() };
    for source in listed.chain(generated).filter(|source| Script::compile(source.as_bytes()).is_ok()) {
        let [lazy, eager] = [false, true].map(|it| outcome(Store::collecting(None, it), &source, limits));
        assert_eq!(lazy, eager, "{source}");
    }
}

/// Extending the newest string is cheaper than extending any other, even if all newer ones are garbage.
#[test]
fn scripts_with_much_garbage_cost_the_same_as_in_earlier_releases() {
    for (source, steps) in [
        ("local s = '' for i = 1, 2000 do s = s .. (1e6 + i) .. ',' end return #s", 20_035),
        (
            "local s = ('x'):rep(1e4) for i = 1, 300 do s = s .. 'y' local _ = ('z'):rep(1e4) _ = {} end",
            194_354,
        ),
        ("local s = ('x'):rep(3e6) for i = 1, 300 do s = s:sub(2) .. 'y' local _ = {} end", 98_891),
    ] {
        for is_eager in [false, true] {
            assert_eq!(outcome(Store::collecting(None, is_eager), source, UNLIMITED).1, steps, "{source}");
        }
    }
}

#[test]
fn garbage_counts_toward_the_total_but_not_toward_the_live_memory() {
    for garbage in [
        "('x'):rep(1000)",
        "{1, 2, x = i}",
        "{} _[1] = _",
        "function() return i end",
        "coroutine.wrap(function() coroutine.yield() end) _()",
        "loadstring('return ' .. i)",
        "redis.call('set', 'k', ('x'):rep(1000))",
        "pcall(error, {})",
        "cjson.decode(cjson.encode({i}))",
    ] {
        let source = format!("for i = 1, 5000 do local _ = {garbage} end return 1");
        assert_eq!(within_limit(&source).as_deref(), Ok("1"), "{garbage}");
        let total = Limits { bytes: 512 << 10, ..UNLIMITED };
        assert_eq!(outcome(Store::default(), &source, total).0, Err(Exhausted::Bytes), "{garbage}");
    }
}

#[test]
fn a_large_allocation_first_frees_what_the_script_has_dropped() {
    for create in ["('x'):rep(200000)", "part .. part .. part .. part .. part .. part .. part .. part"] {
        let source = format!("local part = ('x'):rep(25000) for i = 1, 9 do local s = {create} end return 1");
        assert_eq!(within_limit(&source).as_deref(), Ok("1"), "{create}");
    }
}

#[test]
fn every_kind_of_live_data_counts_toward_the_limit() {
    for source in [
        "local s = 'x' while true do s = s .. s end",
        "return #('x'):rep(2 ^ 53)",
        "local t = {} while true do t[#t + 1] = 1 end",
        "local t = {} for i = 1, math.huge do t[-i] = 1 end",
        "local t while true do t = {t} end",
        "local f while true do local g = f f = function() return g end end",
        "local t = {} for i = 1, 1000 do t[i] = coroutine.create(function() end) end",
        "local t = {} for i = 1, 1000 do t[i] = loadstring('') end",
        "local function f() return 1 + f() end f()",
        "for i = 1, 100 do KEYS[i] = ('x'):rep(1e4) end",
        "local s = ('x'):rep(1e4) return #s:sub(1, 100):gsub('x', function() local _ = {} return s end)",
        "return #('x'):rep(1000):gsub('x', ('%%'):rep(1000))",
        "local t = {} t[1] = t cjson.encode_max_depth(1e9) cjson.encode(t)",
        "local s, t = ('x'):rep(1e4), {} for i = 1, 100 do t[i] = s end return t",
        "load(function() return ('x'):rep(1e4) end)",
        "error(('\\255'):rep(1e5), 0)",
        "pcall(assert, false, ('\\255'):rep(5e4))",
        "pcall(string.rep, 'x', 1e6) return 'caught'",
    ] {
        assert_eq!(within_limit(source), Err(Exhausted::Bytes), "{source}");
    }
}

/// The step at which a script fails is replicated behavior. It must depend neither on additional collections
/// nor on what the interpreter ran before, and a change to it needs a new cluster version.
#[test]
fn every_replica_reaches_the_limit_at_the_same_step() {
    let source = "local t = {} for i = 1, math.huge do
        local line = ('x'):rep(i % 300) .. i
        t[i] = i % 2 == 0 and {line:sub(20, 90)} or coroutine.wrap(function() return line end)
        t[i % 7 + 1] = {}
    end";
    let run = |is_eager| outcome(Store::collecting(Some(64 << 10), is_eager), source, UNLIMITED);
    let expected = (Err(Exhausted::Bytes), 7_528);
    assert_eq!(run(false), expected);
    assert!(within_limit("for i = 1, 1e9 do ARGV[i] = {i .. ''} end").is_err());
    assert_eq!([run(false), run(true)], [expected.clone(), expected]);
}

#[test]
fn a_function_keeps_what_it_stores_in_the_variables_of_its_library() {
    let source = b"#!lua name=l
        local large, text, nested = ('x'):rep(1e6), 'a', {inner = {}}
        redis.register_function('f', function(keys)
            local old = ('o'):rep(50)
            text, nested.inner[1], keys[1] = text .. 'b', {text .. 'c'}, text .. 'd'
            old = nil
            for i = 1, 300 do local _ = {large:sub(1, 2000) .. i} end
            return text .. nested.inner[1][1] .. keys[1] .. #large
        end)";
    let library = FunctionLibrary::load(source, &mut |_, _| {}).unwrap();
    let outcomes = [false, true, false].map(|is_eager| {
        let mut reply = BytesMut::new();
        let outcome =
            library.call(0, &Invocation::default(), &mut Store::collecting(LIMIT, is_eager), &mut reply);
        assert_eq!(show(&reply), "\"abacad1000000\"");
        outcome
    });
    assert_eq!(outcomes, [outcomes[0]; 3]);
}

/// Calls the closure for each `redis.call`.
struct Gated<F>(&'static MemoryGate, F);

impl<F: FnMut(&[u8])> Host for Gated<F> {
    fn call(&mut self, arguments: &[&[u8]], _: Version, _: &mut BytesMut) -> u64 {
        self.1(arguments[0]);
        0
    }

    fn memory_gate(&self) -> Option<&'static MemoryGate> {
        Some(self.0)
    }
}

fn run_gated(
    interpreter: &mut Interpreter,
    gate: &'static MemoryGate,
    source: &str,
    call: impl FnMut(&[u8]),
) {
    let script = Script::compile(source.as_bytes()).unwrap();
    interpreter.run(&script, &Invocation::default(), &mut Gated(gate, call), &mut BytesMut::new()).unwrap();
}

const LARGE: &str = "local s = ('x'):rep(3e6) redis.call('start') for i = 1, 2e4 do end redis.call('end')";

#[test]
fn large_scripts_run_one_at_a_time_and_small_ones_do_not_wait() {
    static GATE: MemoryGate = MemoryGate::new();
    let running = AtomicUsize::new(0);
    let call = |name: &[u8]| {
        if name == b"start" {
            assert_eq!(running.fetch_add(1, SeqCst), 0);
            let small = "for i = 1, 100 do local _ = ('x'):rep(1e5) end";
            run_gated(&mut Interpreter::new(), &GATE, small, |_| {});
        } else {
            running.fetch_sub(1, SeqCst);
        }
    };
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| run_gated(&mut Interpreter::new(), &GATE, LARGE, call));
        }
    });
}

#[test]
fn a_host_that_unwinds_opens_the_gate_and_leaves_the_interpreter_usable() {
    static GATE: MemoryGate = MemoryGate::new();
    let mut interpreter = Interpreter::new();
    let unwind = |_: &[u8]| std::panic::resume_unwind(Box::new(()));
    thread::scope(|scope| scope.spawn(|| run_gated(&mut interpreter, &GATE, LARGE, unwind)).join())
        .unwrap_err();
    run_gated(&mut Interpreter::new(), &GATE, LARGE, |_| {});
    let mut name = Vec::new();
    run_gated(&mut interpreter, &GATE, "redis.call(tostring({}))", |called| name = called.to_vec());
    assert_eq!(name, b"table: 0x00000001");
}
