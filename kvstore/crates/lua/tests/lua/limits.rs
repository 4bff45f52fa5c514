//! No script can hang a node, crash it or exhaust its memory: every run either replies or exceeds its limits.

use kvstore_lua::{Exhausted, Limits, Script};
use proptest::prelude::*;

use crate::host::{Store, reply, run};

/// Lower than the defaults, to keep the tests fast.
const LIMITS: Limits = Limits { steps: 200_000, bytes: 8 << 20 };

/// Runs a script on a thread with a smaller stack than the default, and returns the outcome.
fn ending(source: &str) -> Result<String, Exhausted> {
    let source = source.to_owned();
    let run = move || {
        let reply = reply(&mut Store::default(), source.as_bytes(), &[], &[], LIMITS)?;
        Ok(String::from_utf8_lossy(&reply).into_owned())
    };
    let thread = std::thread::Builder::new().stack_size(3 << 19).spawn(run).expect("a thread");
    thread.join().expect("no script makes the interpreter panic")
}

#[test]
fn infinite_loops_exhaust_the_budget_and_cannot_catch_it() {
    for source in [
        "while true do end",
        "repeat until false",
        "for i = 1, math.huge do end",
        "for i = 1, 2, 0 do end while true do end",
        "local function f() return f() end f()",
        "while true do pcall(error) end",
        "pcall(function() while true do end end) return 'caught'",
        "xpcall(function() while true do end end, function() return 'caught' end) return 'caught'",
        "coroutine.resume(coroutine.create(function() while true do end end)) return 'caught'",
        "local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end}) while true do pcall(function() return t[1] end) end",
        "while true do redis.call('ping') end",
        "while true do redis.pcall('nothing') end",
        "for _ in pairs(setmetatable({}, {})) do end while true do next({}) end",
        "while true do string.rep('', 1e9) end",
        "while true do loadstring('return 1') end",
        "local c = coroutine.wrap(function() while true do coroutine.yield() end end) while true do c() end",
        "('x'):rep(1000):gsub('', function() while true do end end)",
        "table.sort({3, 2, 1}, function() while true do end end)",
    ] {
        let ending = ending(source);
        assert!(ending.is_err(), "{source}: {ending:?}");
    }
}

/// All replicas must count the same steps, so an optimization of the interpreter must not change the counts.
#[test]
fn loops_cost_the_same_steps_as_in_earlier_releases() {
    for (source, result, steps) in [
        (
            "local s = 0 for i = 1, 50 do if i % 3 == 0 then s = s + i else s = s - 1 end end return s",
            374,
            648,
        ),
        (
            "local n, s = 0, 0 while n < 50 do n = n + 1 s = s + 2 * (1 + (2 + (3 + (4 + (5 + (6 + n)))))) end return s",
            4_650,
            1_382,
        ),
        (
            "local n = 0 local function f() return n end for i = 50, 1, -2 do n = n + f() % 7 + i end return n",
            721,
            400,
        ),
        (
            "local t, s = {1, 2, 3}, 0 for i = 1, 50 do t[i] = #t t[1] = t[1] + t[i] end return t[1]",
            1_234,
            951,
        ),
        (
            "local s = 0 for _, v in ipairs({1, 2, 3, '4'}) do s = s + v + math.floor(v / 2) end return s",
            14,
            137,
        ),
        (
            "local k, t = string.rep('k', 32), {} t[k] = 0 for i = 1, 50 do t[k] = t[k] + 1 end return t[k]",
            50,
            659,
        ),
        (
            "local t = setmetatable({x = 1}, {__index = {x = 7}}) for i = 1, 9 do t.y = t.x t.x = nil end return t.y",
            7,
            163,
        ),
        ("for i = 1, 9 do pcall(function() math.pi = 4 end) end return math.pi", 3, 161),
    ] {
        let within =
            |steps| reply(&mut Store::default(), source.as_bytes(), &[], &[], Limits { steps, ..LIMITS });
        assert_eq!(within(steps).as_deref(), Ok(format!(":{result}\r\n").as_bytes()), "{source}");
        assert_eq!(within(steps - 1), Err(Exhausted::Steps), "{source}");
    }
}

#[test]
fn unbounded_allocation_exhausts_the_budget() {
    for source in [
        "return ('x'):rep(1e9)",
        "return ('x'):rep(2^53)",
        "local s = 'x' while true do s = s .. s end",
        "local t = {} while true do t[#t + 1] = {} end",
        "local t = {} for i = 1, math.huge do t[i] = i end",
        "local t = {} for i = 1, math.huge do t['k' .. i] = i end",
        "local t = {} while true do t = {t, t} end",
        "local t = {} for i = 1, 1e9 do t[i] = function() return i end end",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return table.concat(t)",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return t",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return cjson.encode(t)",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end return cmsgpack.pack(t)",
        "local s = ('x'):rep(1e6) local t = {} for i = 1, 100 do t[i] = s end redis.call('rpush', 'k', unpack(t))",
        "local s = ('\\1'):rep(4e6) return cjson.encode(s)",
        "local s = ('x'):rep(1e6) return (s:gsub('x', s))",
        "local s = ('x'):rep(1e6) return (s:gsub('x', '%0%0%0%0%0%0%0%0%0%0%0%0%0%0'))",
        "local s = ('x'):rep(1e6) return string.format(('%s'):rep(50), unpack((function() local t = {} for i = 1, 50 do t[i] = s end return t end)()))",
        "local t = {} for i = 1, 40 do t = {t, t} end return t",
        "local t = {} for i = 1, 40 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 1e6 do t[i] = coroutine.create(function() end) end",
        "local function f(n) return n + f(n + 1, unpack({}, 1, 7000)) end while true do pcall(f, 1) end",
        "local s = ('x'):rep(1e6) while true do redis.log(redis.LOG_NOTICE, s) end",
        "return ('return '):rep(1e6) and loadstring(('x = 1 '):rep(1e6))",
    ] {
        let ending = ending(source);
        assert!(ending.is_err(), "{source}: {:?}", ending.map(|reply| reply.len()));
    }
}

#[test]
fn expensive_functions_are_charged_for_their_work() {
    for source in [
        "return ('a'):rep(160):find('a-a-a-a-a-b')",
        "return ('a'):rep(1000):find(('a?'):rep(1000) .. ('a'):rep(1001))",
        "return ('a'):rep(1e5):find('.-b.-b')",
        "return ('a'):rep(1e6):find(('a'):rep(5e5) .. 'b', 1, true)",
        "return ('('):rep(1e5):find('%b()')",
        "return ('a'):rep(1e5):match('(.-)%1b')",
        "return ('a'):rep(1e5):gsub('[' .. ('b'):rep(1e5) .. ']', '')",
        "local s, t = ('x'):rep(1e6), ('x'):rep(1e6) while true do local _ = s == t end",
        "local s, t = ('x'):rep(1e6), ('x'):rep(1e6) while true do local _ = s < t end",
        "local t = {} for i = 1, 1e4 do t[i] = i end while true do table.insert(t, 1, 0) table.remove(t, 1) end",
        "local t = {} for i = 1, 1e4 do t[i] = i end while true do table.sort(t) end",
        "local t = {} for i = 1, 1e4 do t[i] = i end for i = 1, 1e4 do t[i] = nil next(t) end while true do next(t) end",
        "local t = {} for i = 1, 1e4 do t[i] = i end while true do unpack(t, 1, 7000) end",
        "local s = ('x'):rep(1e6) while true do redis.sha1hex(s) end",
        "local s = (' '):rep(1e6) .. '1' while true do tonumber(s) end",
        "local s = ('1'):rep(1e6) while true do local _ = s + 1 end",
        "local s = ('x'):rep(1e6) local t = {} while true do local _ = t[s] end",
        "local s = ('x'):rep(1e6) local t = {[s .. 'y'] = 1} while true do local _ = t[s] end",
        "while true do cjson.decode((' '):rep(1e5) .. '1') end",
        "while true do pcall(function() local x = nil return x.y end) end",
    ] {
        let ending = ending(source);
        assert!(ending.is_err(), "{source}: {ending:?}");
    }
}

#[test]
fn excessive_nesting_is_an_error() {
    let deep = |opening: &str, middle: &str, closing: &str, depth| {
        format!("return {}{middle}{}", opening.repeat(depth), closing.repeat(depth))
    };
    let mut sources = vec![
        "local function f() f() end f()".to_owned(),
        "local function f() pcall(f) error('x') end f()".to_owned(),
        "local function f() return 1 + coroutine.wrap(f)() end return f()".to_owned(),
        "local function f() return (('x'):gsub('x', f)) end return f()".to_owned(),
        "local function f() table.sort({2, 1}, f) end return f()".to_owned(),
        "local function f() return loadstring('return ...')(f()) end return f()".to_owned(),
        "local t = setmetatable({}, {}) getmetatable(t).__index = function(t, k) return t[k .. 'x'] end return t.x".to_owned(),
        "local m = {} m.__eq = function(a, b) return a == b end return setmetatable({}, m) == setmetatable({}, m)".to_owned(),
        "local m = {} m.__tostring = function(t) return tostring(t) end return tostring(setmetatable({}, m))".to_owned(),
        "local m = {} m.__concat = function(a, b) return a .. b end return setmetatable({}, m) .. 'x'".to_owned(),
        "local m = {} m.__call = function(self) return self() end return (setmetatable({}, m)())".to_owned(),
        "local t = {} t[1] = t return cjson.encode(t)".to_owned(),
        "return cjson.decode(('['):rep(1e4))".to_owned(),
        "cjson.decode_max_depth(1e6) return cjson.decode(('['):rep(1e4))".to_owned(),
        "return cmsgpack.unpack(('\\145'):rep(1e4))".to_owned(),
        "return (('x'):rep(300):match(('(x'):rep(300)))".to_owned(),
        "return loadstring('return ' .. ('('):rep(1e4))()".to_owned(),
    ];
    for (opening, middle, closing) in [
        ("(", "1", ")"),
        ("{", "1", "}"),
        ("- ", "1", ""),
        ("not ", "1", ""),
        ("1 ^ ", "1", ""),
        ("f(", "1", ")"),
        ("function() return ", "1", " end"),
        ("function() ", "", " end"),
        ("{x = ", "1", "}"),
        ("t[", "1", "]"),
        ("1 + (", "1", ")"),
    ] {
        sources.push(deep(opening, middle, closing, 10_000));
        sources.push(deep(opening, middle, closing, 100_000));
    }
    for (opening, closing) in
        [("if x then ", " end"), ("while x do ", " end"), ("do ", " end"), ("repeat ", " until x")]
    {
        sources.push(format!("{}{}", opening.repeat(10_000), closing.repeat(10_000)));
    }
    for source in sources {
        let shown = &source[..source.len().min(100)];
        match ending(&source) {
            Ok(reply) => assert!(reply.starts_with('-'), "{shown}: {reply}"),
            Err(exhausted) => assert_eq!(exhausted, Exhausted::Steps, "{shown}"),
        }
    }
}

#[test]
fn nested_callbacks_and_nested_syntax_fit_the_stack_together() {
    // Nest native callbacks, and compile a maximally nested source text in the innermost one.
    let through = |call: &str, depth| {
        format!(
            "local text = 'return ' .. ('('):rep(90) .. '{{' .. ('-{{'):rep(45) .. ('}}'):rep(46) .. (')'):rep(90) \
             local function f(n) if n == 0 then return type(loadstring(text)) end return {call} end return f({depth})"
        )
    };
    for call in [
        "(('x'):gsub('x', function() return f(n - 1) end))",
        "select(2, pcall(f, n - 1))",
        "select(2, xpcall(function() return f(n - 1) end, error))",
        "coroutine.wrap(f)(n - 1)",
        "setmetatable({}, {__index = function() return f(n - 1) end}).x",
        "table.foreach({1}, function() return f(n - 1) end)",
    ] {
        assert_eq!(ending(&through(call, 95)), Ok("$8\r\nfunction\r\n".to_owned()), "{call}");
        assert!(ending(&through(call, 105)).is_ok_and(|reply| reply != "$8\r\nfunction\r\n"), "{call}");
    }
}

#[test]
fn long_scripts_without_nesting_are_accepted() {
    let sum = format!("return 1{}", " + 1".repeat(5_000));
    assert_eq!(run(&mut Store::default(), &sum, &[], &[]), "5001");
    let joined = format!("return #('x'{})", " .. 'x'".repeat(5_000));
    assert_eq!(run(&mut Store::default(), &joined, &[], &[]), "5001");
    let compared = format!(
        "local x = 5000 return {} false",
        (0..=5_000).map(|n| format!("x == {n} or ")).collect::<Vec<_>>().concat()
    );
    assert_eq!(run(&mut Store::default(), &compared, &[], &[]), "1");
    let branches =
        (0..3_000).map(|n| format!("if x == {n} then return {n} else")).collect::<Vec<_>>().concat();
    assert_eq!(run(&mut Store::default(), &format!("local x = 2999 {branches} end"), &[], &[]), "2999");
    let fields = format!("local t = {{}} t.t = t return t{}.x == nil", ".t".repeat(5_000));
    assert_eq!(run(&mut Store::default(), &fields, &[], &[]), "1");
}

#[test]
fn scripts_that_are_slow_to_compile_are_rejected() {
    let mut store = Store::default();
    let locals: Vec<_> = (0..190).map(|n| format!("a{n}")).collect();
    let nested = format!("return function() local {} ", locals.join(", ")).repeat(60);
    let source = nested + &"x = y ".repeat(50_000);
    assert!(run(&mut store, &source, &[], &[]).ends_with("functions that are nested too deeply"));
    let long = "--".to_owned() + &"x".repeat(16 << 20);
    assert_eq!(run(&mut store, &long, &[], &[]), "error ERR a script has at most 16777216 bytes");
}

#[test]
fn a_pattern_may_have_many_choice_points() {
    assert_eq!(
        run(&mut Store::default(), "return #(('a'):rep(300):match(('a?'):rep(300)))", &[], &[]),
        "300"
    );
}

#[test]
fn no_state_leaks_between_runs() {
    let mut store = Store::default();
    let leave = "KEYS.x = 1 setmetatable(KEYS, {__index = function() return 'left' end}) math.randomseed(7) \
                 redis.setresp(3) cjson.encode_max_depth(1) return 1";
    assert_eq!(run(&mut store, leave, &["k"], &[]), "1");
    let look = "return {tostring(KEYS.x), tostring(getmetatable(KEYS)), cjson.encode({{1}}), true}";
    assert_eq!(run(&mut store, look, &["k"], &[]), "[\"nil\", \"nil\", \"[[1]]\", 1]");
}

#[test]
fn the_same_seed_gives_the_same_numbers() {
    let source = "local t = {} for i = 1, 5 do t[i] = math.random(1000) end return t";
    let first = run(&mut Store::default(), source, &[], &[]);
    assert_eq!(
        first, "[567, 746, 972, 445, 445]",
        "the sequence is the same on every machine and in every release"
    );
    assert_eq!(run(&mut Store::default(), source, &[], &[]), first);
}

/// Lua tokens, so that random programs get past their first token.
const WORDS: &[&str] = &[
    "and ",
    "break ",
    "do ",
    "else ",
    "elseif ",
    "end ",
    "false ",
    "for ",
    "function ",
    "if ",
    "in ",
    "local ",
    "nil ",
    "not ",
    "or ",
    "repeat ",
    "return ",
    "then ",
    "true ",
    "until ",
    "while ",
    "a",
    "b",
    "f",
    "t",
    "i",
    "'x'",
    "1",
    "0x1",
    "2.5",
    "+",
    "-",
    "*",
    "/",
    "%",
    "^",
    "#",
    "==",
    "~=",
    "<=",
    ">=",
    "<",
    ">",
    "=",
    "(",
    ")",
    "{",
    "}",
    "[",
    "]",
    ";",
    ":",
    ",",
    ".",
    "..",
    "...",
    "[[",
    "]]",
    "--",
    "\n",
    " ",
    "string",
    "table",
    "pcall",
    "unpack",
    "\"",
    "\\",
];

proptest! {
    #![proptest_config(kvstore_testkit::search::cases(500))]

    #[test]
    fn arbitrary_source_never_panics(words in proptest::collection::vec(proptest::sample::select(WORDS), 0..40), noise: Vec<u8>) {
        let limits = Limits { steps: 10_000, bytes: 1 << 20 };
        for source in [words.concat().into_bytes(), noise] {
            let _ = Script::compile(&source);
            let _ = reply(&mut Store::default(), &source, &[b"k"], &[b"a"], limits);
        }
    }

    #[test]
    fn library_functions_never_panic_on_arbitrary_bytes(bytes: Vec<u8>, pattern in "[%\\[\\]().*+?^$a-c0-9bfz-]{0,16}") {
        let limits = Limits { steps: 100_000, bytes: 4 << 20 };
        for source in [
            "return {pcall(cjson.decode, ARGV[1])}",
            "return {pcall(cmsgpack.unpack, ARGV[1])}",
            "return {pcall(struct.unpack, ARGV[1], ARGV[1])}",
            "return {pcall(struct.unpack, ARGV[2], ARGV[1])}",
            "return {pcall(string.format, ARGV[1], 1, 2, 3)}",
            "return {pcall(string.format, '%' .. ARGV[2], 1, 2, 3)}",
            "return {pcall(string.find, ARGV[1], ARGV[2])}",
            "return {pcall(string.gsub, ARGV[1], ARGV[2], ARGV[2])}",
            "return {pcall(loadstring, ARGV[1])}",
            "return {tonumber(ARGV[1]), tonumber(ARGV[2], 16), cjson.encode(ARGV[1]), ('%q'):format(ARGV[1])}",
        ] {
            let _ = reply(&mut Store::default(), source.as_bytes(), &[], &[&bytes, pattern.as_bytes()], limits);
        }
    }
}
