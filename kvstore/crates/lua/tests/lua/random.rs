//! Differential tests against Redis, using seeded random programs and library calls.

use fastrand::Rng;
use kvstore_lua::Limits;
use kvstore_testkit::{oracle::Reference, search};

use crate::{
    host::{Store, reply},
    show::show,
};

/// A Lua prelude that formats all results of a call without addresses. The length of a table with holes is
/// ambiguous, so items are counted up to the first hole.
const SHOW: &str = "local function count(t) local n = 0 while t[n + 1] ~= nil do n = n + 1 end return n end \
                    local function show(...) local r = {} for i = 1, select('#', ...) do local v = select(i, ...) \
                    r[i] = type(v) == 'table' and '{' .. count(v) .. '}' or type(v) == 'function' and 'f' or tostring(v) end \
                    return table.concat(r, ' ; ') end ";

/// Functions and the kinds of their arguments; see [`argument`].
const CALLS: &[(&str, &str)] = &[
    ("string.sub", "sii"),
    ("string.byte", "sii"),
    ("string.rep", "sk"),
    ("string.find", "spib"),
    ("string.find", "sp"),
    ("string.match", "spi"),
    ("string.match", "sp"),
    ("string.gsub", "spr"),
    ("string.gsub", "sprk"),
    ("string.format", "fnn"),
    ("string.format", "fss"),
    ("string.reverse", "s"),
    ("string.upper", "s"),
    ("string.char", "kkk"),
    ("tonumber", "s"),
    ("tonumber", "si"),
    ("tostring", "n"),
    ("table.concat", "tsii"),
    ("table.concat", "ts"),
    ("unpack", "tkk"),
    ("select", "inss"),
    ("math.floor", "n"),
    ("math.fmod", "nn"),
    ("math.max", "nnn"),
    ("math.modf", "n"),
    ("math.frexp", "n"),
    ("math.ldexp", "nk"),
    ("math.sqrt", "n"),
    ("bit.band", "nn"),
    ("bit.bxor", "nnn"),
    ("bit.lshift", "nk"),
    ("bit.arshift", "nk"),
    ("bit.rol", "nk"),
    ("bit.tohex", "ni"),
    ("cjson.encode", "t"),
    ("cjson.encode", "n"),
    ("cjson.encode", "s"),
    ("cjson.decode", "j"),
    ("cmsgpack.pack", "n"),
    ("cmsgpack.pack", "ts"),
    ("cmsgpack.unpack", "s"),
    ("struct.pack", "cnns"),
    ("struct.unpack", "cs"),
    ("assert", "bs"),
    ("loadstring", "s"),
    ("rawequal", "ns"),
];

fn pick<'a>(random: &mut Rng, from: &[&'a str]) -> &'a str {
    from[random.usize(..from.len())]
}

/// A string literal made of randomly chosen `parts`.
fn joined(random: &mut Rng, parts: &[&str]) -> String {
    let text: String = (0..random.usize(..6)).map(|_| pick(random, parts)).collect();
    format!("'{text}'")
}

/// A random argument of the given kind: number, integer, small integer, string, pattern and so on.
/// Occasionally it has the wrong type.
fn argument(random: &mut Rng, kind: char) -> String {
    let kind = if random.u8(..) < 8 { 'x' } else { kind };
    match kind {
        'n' => pick(
            random,
            &[
                "0",
                "1",
                "-1",
                "2.5",
                "-0.5",
                "1e15",
                "123456789",
                "0.1",
                "1/3",
                "2^31",
                "-2^31",
                "2^53",
                "1e100",
                "'7'",
                "255",
                "65536",
                "1e-7",
                "99999999999999",
                "1e14",
            ],
        )
        .to_owned(),
        'i' => random.i8(-6..7).to_string(),
        'k' => random.u8(..9).to_string(),
        's' => joined(
            random,
            &["a", "b", "ab", "1", "0", " ", "x", ".", "-", "e", "%", "\\\\0", "Z", "\\\\200", "=", "5"],
        ),
        'p' => joined(
            random,
            &[
                "a", "b", ".", "%a", "%d", "%s", "*", "+", "-", "?", "(", ")", "()", "[ab]", "[^a]", "$",
                "^", "%1", "x", "%w",
            ],
        ),
        'r' => match random.u8(..4) {
            0 => "{a = 'X', b = 1, ab = false}".to_owned(),
            1 => "function(a, b) return b or a end".to_owned(),
            _ => joined(random, &["x", "%0", "%1", "%%", "y", "%2"]),
        },
        'f' => joined(
            random,
            &[
                "%d ", "%5d ", "%s ", "%x ", "%.3f ", "%g ", "%05d ", "%-4s| ", "%e ", "%q ", "%.2s ",
                "%+d ", "%", "z ",
            ],
        ),
        't' => {
            let items: Vec<_> = (0..random.usize(..5))
                .map(|_| pick(random, &["1", "'a'", "2.5", "{}", "{1, 2}", "true"]))
                .collect();
            format!("{{{}}}", items.join(", "))
        }
        'j' => joined(
            random,
            &[
                "[",
                "]",
                "{",
                "}",
                "\"a\"",
                ":",
                ",",
                "1",
                "-2.5e3",
                "null",
                "true",
                " ",
                "\"\\\\u00e9\"",
                "[1, 2]",
                "{\"b\": 1}",
            ],
        ),
        'c' => joined(
            random,
            &["i", "I2", "i4", "b", "B", "h", "l", "f", "d", "s", "c3", "x", "<", ">", "!", "!4", "c0", "i8"],
        ),
        'b' => pick(random, &["true", "false", "nil", "1"]).to_owned(),
        _ => pick(random, &["nil", "{}", "true", "'x'", "5", "print0"]).replace("print0", "type"),
    }
}

pub(crate) fn call(random: &mut Rng) -> String {
    let (name, kinds) = CALLS[random.usize(..CALLS.len())];
    let given = if random.u8(..) < 20 { random.usize(..=kinds.len()) } else { kinds.len() };
    let arguments: Vec<_> = kinds.chars().take(given).map(|kind| argument(random, kind)).collect();
    let arguments = arguments.join(", ");
    // Errors include a location and a function name only when Lua code makes the call directly.
    if random.bool() {
        format!("{SHOW} return show(pcall(function() return {name}({arguments}) end))")
    } else if arguments.is_empty() {
        format!("{SHOW} return show(pcall({name}))")
    } else {
        format!("{SHOW} return show(pcall({name}, {arguments}))")
    }
}

/// A random expression over the variables `a`, `b`, `c` and `t`.
fn expression(random: &mut Rng, depth: u8) -> String {
    if depth == 0 || random.u8(..4) == 0 {
        let leaves = [
            "a", "b", "c", "1", "2", "0.5", "'x'", "'10'", "nil", "true", "false", "t", "t.x", "t[1]",
            "t[a]", "#{a, 2}", "t.y.z",
        ];
        return pick(random, &leaves).to_owned();
    }
    let mut operand = || expression(random, depth - 1);
    let left = operand();
    let right = operand();
    let third = operand();
    match random.u8(..12) {
        0 => format!("({left})"),
        1 => format!("not {left}"),
        2 => format!("- {left}"),
        3 => format!("({left} and {right} or {third})"),
        4 => format!("(function(a, ...) return {right}, ... end)({left}, {third})"),
        5 => format!("#({left})"),
        6 => format!("({{{left}, {right}, x = {third}}}).x"),
        _ => {
            let operators =
                ["+", "-", "*", "/", "%", "..", "==", "~=", "<", "<=", ">", ">=", "and", "or", "^"];
            format!("{left} {} {right}", pick(random, &operators))
        }
    }
}

fn statement(random: &mut Rng, depth: u8) -> String {
    let value = expression(random, 2);
    let other = expression(random, 2);
    if depth == 0 {
        return format!(
            "{} = {value} ",
            pick(random, &["a", "b", "c", "t.x", "t[2]", "t[a]", "a, b", "t.y"])
        );
    }
    let body = block(random, depth - 1);
    match random.u8(..9) {
        0 => format!("if {value} then {body} else {} end ", block(random, depth - 1)),
        1 => format!("for i = 1, 3 do {body} if {value} then break end end "),
        2 => format!("for i, v in ipairs({{{value}, {other}}}) do c = v {body} end "),
        3 => format!("local n = 0 while n < 3 do n = n + 1 {body} end "),
        4 => format!("local n = 0 repeat local a = n n = n + 1 {body} until n > 2 or {value} "),
        5 => format!("do local a, b = {value} {body} end "),
        6 => format!(
            "local function f(a, b) {body} return {value}, b end c = f({other}) b = select('#', f(1, 2)) "
        ),
        7 => format!("do local old = c c = function() {body} return old end c = c() end "),
        _ => format!("a, b = {value}, {other} "),
    }
}

fn block(random: &mut Rng, depth: u8) -> String {
    (0..random.usize(1..4)).map(|_| statement(random, depth)).collect()
}

pub(crate) fn program(random: &mut Rng) -> String {
    let body = block(random, 2);
    let result = expression(random, 3);
    format!(
        "{SHOW} local a, b, c, t = 1, 'b', nil, {{5, 6, x = 'f'}} \
         local function run() {body} return {result} end return show(pcall(run)) .. ' / ' .. show(a, b, c, t)"
    )
}

/// Normalizes known differences from Redis: the sign of NaN, and the names of values produced by `and` or
/// `or`.
fn comparable(reply: &[u8]) -> String {
    let mut text = show(reply).replace("-nan", "nan").replace("got no value", "got nil");
    for kind in ["local", "upvalue", "field", "global"] {
        while let Some(from) = text.find(&format!(" {kind} '")) {
            let Some(len) = text[from..].find("' (a ") else { break };
            let end = from + len + "' (a ".len();
            text.replace_range(from..end, " a ");
            text = text.replacen(" value)", " value", 1);
        }
    }
    // Addresses are not comparable.
    for kind in ["table: ", "function: "] {
        while let Some(from) = text.find(kind) {
            let len = text[from + kind.len()..].find(|sign: char| !sign.is_alphanumeric()).unwrap_or(0);
            text.replace_range(from..from + kind.len() + len, "address");
        }
    }
    text
}

#[test]
fn every_replica_stops_a_program_at_the_same_step() {
    let mut random = Rng::with_seed(search::seed(3));
    let programs: Vec<_> =
        (0..search::length(300)).map(|_| (program(&mut random), random.u64(50..3_000))).collect();
    // Each thread has its own interpreter, and each interpreter has run different programs beforehand.
    let endings = |skipped: usize| {
        let programs = programs.clone();
        let run = move |(source, steps): &(String, u64)| {
            let limits = Limits { steps: *steps, ..Limits::default() };
            reply(&mut Store::default(), source.as_bytes(), &[], &[], limits)
        };
        let replica = move || {
            programs[..skipped].iter().for_each(|program| _ = run(program));
            programs.iter().map(run).collect::<Vec<_>>()
        };
        std::thread::spawn(replica).join().expect("no script makes the interpreter panic")
    };
    let first = endings(0);
    assert!(
        first.iter().any(Result::is_err) && first.iter().any(Result::is_ok),
        "some programs finish and some exhaust their budget"
    );
    assert_eq!(first, endings(17));
}

#[test]
#[ignore = "needs tools"]
fn random_programs_behave_as_in_redis() {
    let Some(mut redis) = Reference::start() else { return };
    let mut random = Rng::with_seed(search::seed(1));
    let programs = search::length(3_000);
    let mut compared = 0;
    let mut differences = Vec::new();
    for _ in 0..programs {
        let source = if random.bool() { call(&mut random) } else { program(&mut random) };
        let ours = reply(&mut Store::default(), source.as_bytes(), &[], &[], Limits::default());
        let Ok(ours) = ours.map(|reply| comparable(&reply)) else { continue };
        compared += 1;
        let theirs = comparable(&redis.eval(source.as_bytes(), &[], &[]));
        if ours != theirs {
            differences.push(format!("{source}\n   ours {ours}\n  redis {theirs}\n"));
        }
    }
    assert!(
        compared >= programs * 99 / 100,
        "only {compared} of {programs} programs stayed within the limits"
    );
    assert!(
        differences.is_empty(),
        "{} differ:\n{}",
        differences.len(),
        differences[..differences.len().min(40)].join("\n")
    );
}
