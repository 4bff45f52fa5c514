//! Formats RESP3 replies compactly: `7`, `"text"`, `[1, nil]`, `error ERR ...`.

/// Formats exactly one complete reply.
pub(crate) fn show(reply: &[u8]) -> String {
    let mut rest = reply;
    let shown = value(&mut rest);
    assert!(rest.is_empty(), "more than one reply: {}", reply.escape_ascii());
    shown
}

fn line<'r>(rest: &mut &'r [u8]) -> &'r [u8] {
    let end = rest.windows(2).position(|pair| pair == b"\r\n").expect("a line ends with CRLF");
    let line = &rest[..end];
    *rest = &rest[end + 2..];
    line
}

fn value(rest: &mut &[u8]) -> String {
    let line = line(rest);
    let (kind, bytes) = line.split_first().expect("a reply starts with a type byte");
    let text = String::from_utf8_lossy(bytes).into_owned();
    match kind {
        b'+' => format!("status {text}"),
        b'-' => format!("error {}", without_script(&text)),
        b':' => text,
        b',' => format!("double {text}"),
        b'(' => format!("big {text}"),
        b'#' => (text == "t").to_string(),
        b'_' => "nil".to_owned(),
        b'$' | b'=' => {
            let (string, after) = rest.split_at(text.parse().expect("a length"));
            *rest = after.strip_prefix(b"\r\n").expect("a bulk string ends with CRLF");
            let kind = if *kind == b'=' { "verbatim " } else { "" };
            format!("{kind}\"{}\"", string.escape_ascii().to_string().replace("\\'", "'"))
        }
        b'*' => format!("[{}]", several(rest, &text, 1).join(", ")),
        b'~' => format!("set[{}]", sorted(several(rest, &text, 1))),
        b'%' => format!("map[{}]", sorted(several(rest, &text, 2))),
        other => panic!("unknown type byte {other}"),
    }
}

/// Formats `count` values, or `count` key-value pairs if `width` is 2.
fn several(rest: &mut &[u8], count: &str, width: usize) -> Vec<String> {
    let count: usize = count.parse().expect("a count");
    (0..count).map(|_| (0..width).map(|_| value(rest)).collect::<Vec<_>>().join(": ")).collect()
}

/// Redis does not define an order for maps and sets.
fn sorted(mut members: Vec<String>) -> String {
    members.sort();
    members.join(", ")
}

/// Removes the script's SHA-1 from an error, keeping the line number.
fn without_script(text: &str) -> String {
    match text.split_once(" script: ") {
        Some((message, place)) => {
            let place = place.split_once(", on @").map_or("", |(_, place)| place);
            format!("{message} @{}", place.trim_end_matches('.').trim_start_matches("user_script:"))
        }
        None => text.to_owned(),
    }
}
