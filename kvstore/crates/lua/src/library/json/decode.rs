//! The JSON decoder. It keeps an explicit stack, so nesting uses no native stack space.

use crate::{
    fault::Fault,
    heap::Known,
    library::check,
    machine::{Arguments, Machine, library_error, wrong_argument},
    number,
    value::{TableId, Text, Value},
};

/// A token and its name in error messages.
#[derive(Clone, Copy, Debug)]
enum Token {
    Sign(&'static str),
    Value(&'static str, Value),
    /// Invalid input, with the reason.
    Error(&'static str),
}

/// A partially decoded array or object.
enum Level {
    Array(TableId, usize),
    Object(TableId, Value),
}

struct Reader {
    text: Text,
    /// The offset of the next unread byte. `start` is the offset of the most recent token.
    at: usize,
    start: usize,
    allows_invalid: bool,
}

pub(super) fn decode(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if arguments.count != 1 {
        return Err(wrong_argument(m, 0, "expected 1 argument"));
    }
    let text = check::text(m, arguments, 0)?;
    let mut reader = Reader { text, at: 0, start: 0, allows_invalid: m.options.json.decode_invalid };
    let mut levels = Vec::new();
    let mut token = reader.next(m)?;
    loop {
        let value = match token {
            Token::Value(_, value) => value,
            Token::Sign("T_OBJ_BEGIN" | "T_ARR_BEGIN") => {
                let is_array = matches!(token, Token::Sign("T_ARR_BEGIN"));
                let table = reader.open(m, levels.len())?;
                if is_array && m.options.json.marks_arrays {
                    mark_as_array(m, table)?;
                }
                token = reader.next(m)?;
                if !matches!(token, Token::Sign("T_OBJ_END" | "T_ARR_END")) {
                    levels.push(if is_array {
                        Level::Array(table, 0)
                    } else {
                        let key = reader.key(m, token)?;
                        token = reader.next(m)?;
                        Level::Object(table, key)
                    });
                    continue;
                }
                if is_array != matches!(token, Token::Sign("T_ARR_END")) {
                    return Err(reader.expected(
                        m,
                        if is_array { "value" } else { "object key string" },
                        token,
                    ));
                }
                Value::Table(table)
            }
            _ => return Err(reader.expected(m, "value", token)),
        };
        match reader.store(m, &mut levels, value)? {
            Stored::Complete(value) => return m.give(value),
            Stored::NextBegins(next) => token = next,
        }
    }
}

/// As in Redis, each array gets a read-only metatable of its own.
fn mark_as_array(m: &mut Machine<'_>, table: TableId) -> Result<(), Fault> {
    let metatable = m.heap.new_table(0, 0)?;
    m.heap.set(metatable, m.heap.known(Known::JsonArray), Value::Boolean(true))?;
    m.heap.table_mut(metatable).frozen = true;
    m.heap.table_mut(table).metatable = Some(metatable);
    Ok(())
}

/// What follows a decoded value.
enum Stored {
    /// The end of the input. Holds the top-level value.
    Complete(Value),
    /// Another value, which starts with this token.
    NextBegins(Token),
}

impl Reader {
    /// Creates the table for a new array or object, enforcing the depth limit.
    fn open(&self, m: &mut Machine<'_>, depth: usize) -> Result<TableId, Fault> {
        if depth as i64 >= m.options.json.decode_depth {
            let depth = depth + 1;
            let at = self.start + 1;
            let why = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(library_error(m, &why));
        }
        m.heap.new_table(0, 0)
    }

    /// Checks that `token` is an object key, and consumes the colon after it.
    fn key(&mut self, m: &mut Machine<'_>, token: Token) -> Result<Value, Fault> {
        let Token::Value("T_STRING", key) = token else {
            return Err(self.expected(m, "object key string", token));
        };
        match self.next(m)? {
            Token::Sign("T_COLON") => Ok(key),
            other => Err(self.expected(m, "colon", other)),
        }
    }

    /// Stores a value in its parent table. If that completes the table, stores the table in its own parent,
    /// and so on.
    fn store(&mut self, m: &mut Machine<'_>, levels: &mut Vec<Level>, value: Value) -> Result<Stored, Fault> {
        let mut value = value;
        loop {
            let token = self.next(m)?;
            let (table, expected) = match levels.last_mut() {
                None => {
                    let Token::Sign("T_END") = token else { return Err(self.expected(m, "the end", token)) };
                    return Ok(Stored::Complete(value));
                }
                Some(Level::Array(table, items)) => {
                    *items += 1;
                    m.heap.set(*table, Value::Number(*items as f64), value)?;
                    if let Token::Sign("T_COMMA") = token {
                        return self.next(m).map(Stored::NextBegins);
                    }
                    (*table, ("T_ARR_END", "comma or array end"))
                }
                Some(Level::Object(table, key)) => {
                    m.heap.set(*table, *key, value)?;
                    if let Token::Sign("T_COMMA") = token {
                        let token = self.next(m)?;
                        *key = self.key(m, token)?;
                        return self.next(m).map(Stored::NextBegins);
                    }
                    (*table, ("T_OBJ_END", "comma or object end"))
                }
            };
            if !matches!(token, Token::Sign(sign) if sign == expected.0) {
                return Err(self.expected(m, expected.1, token));
            }
            levels.pop();
            value = Value::Table(table);
        }
    }

    fn expected(&self, m: &mut Machine<'_>, what: &str, found: Token) -> Fault {
        let (Token::Sign(found) | Token::Value(found, _) | Token::Error(found)) = found;
        let at = self.start + 1;
        library_error(m, &format!("Expected {what} but found {found} at character {at}"))
    }

    fn next(&mut self, m: &mut Machine<'_>) -> Result<Token, Fault> {
        m.heap.budget.steps(1)?;
        let text = m.heap.strings.get(self.text);
        self.at +=
            text[self.at..].iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        m.heap.budget.steps((self.at - self.start) / 16)?;
        self.start = self.at;
        let rest = &text[self.at..];
        let (token, len) = match rest {
            [] | [0, ..] => (Token::Sign("T_END"), 0),
            [b'{', ..] => (Token::Sign("T_OBJ_BEGIN"), 1),
            [b'}', ..] => (Token::Sign("T_OBJ_END"), 1),
            [b'[', ..] => (Token::Sign("T_ARR_BEGIN"), 1),
            [b']', ..] => (Token::Sign("T_ARR_END"), 1),
            [b',', ..] => (Token::Sign("T_COMMA"), 1),
            [b':', ..] => (Token::Sign("T_COLON"), 1),
            [b'"', ..] => return self.string(m),
            _ if rest.starts_with(b"true") => (Token::Value("T_BOOLEAN", Value::Boolean(true)), 4),
            _ if rest.starts_with(b"false") => (Token::Value("T_BOOLEAN", Value::Boolean(false)), 5),
            _ if rest.starts_with(b"null") => (Token::Value("T_NULL", Value::Null), 4),
            _ => {
                let (token, len) = self.number(rest);
                m.heap.budget.steps(len / 4)?;
                (token, len)
            }
        };
        self.at += len;
        Ok(token)
    }

    fn number(&self, rest: &[u8]) -> (Token, usize) {
        let is_plain = matches!(rest, [b'0'..=b'9' | b'-', ..]);
        let unsigned = rest.strip_prefix(b"-").unwrap_or(rest);
        let is_valid = is_plain
            && !matches!(unsigned, [b'0', b'0'..=b'9' | b'x' | b'X', ..] | [b'i' | b'I' | b'n' | b'N', ..]);
        match number::parse_prefix(rest) {
            _ if !is_valid && !self.allows_invalid => {
                (Token::Error(if is_plain { "invalid number" } else { "invalid token" }), 0)
            }
            Some((number, len)) if rest[0] != b'.' => (Token::Value("T_NUMBER", Value::Number(number)), len),
            _ => (Token::Error(if is_plain { "invalid number" } else { "invalid token" }), 0),
        }
    }

    /// Reads a string. If it has no escapes, it is a slice of the input and is not copied.
    fn string(&mut self, m: &mut Machine<'_>) -> Result<Token, Fault> {
        let text = m.heap.strings.get(self.text);
        let from = self.at + 1;
        let mut decoded: Option<Vec<u8>> = None;
        let mut at = from;
        loop {
            let rest = &text[at..];
            let plain = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0)).unwrap_or(rest.len());
            m.heap.budget.steps(1 + plain / 16)?;
            if let Some(decoded) = &mut decoded {
                decoded.extend_from_slice(&rest[..plain]);
            }
            at += plain;
            match text.get(at) {
                Some(b'"') => break,
                Some(b'\\') => {
                    let decoded = decoded.get_or_insert_with(|| text[from..at].to_vec());
                    match escaped(&text[at + 1..], decoded) {
                        Ok(len) => at += 1 + len,
                        Err(why) => {
                            self.start = at;
                            return Ok(Token::Error(why));
                        }
                    }
                }
                _ => {
                    self.start = at;
                    return Ok(Token::Error("unexpected end of string"));
                }
            }
        }
        self.at = at + 1;
        Ok(Token::Value(
            "T_STRING",
            match decoded {
                Some(decoded) => m.heap.new_string(&decoded)?,
                None => Value::String(self.text.slice(from, at)),
            },
        ))
    }
}

/// Decodes the escape sequence after a backslash into `out`. Returns the number of bytes consumed.
fn escaped(text: &[u8], out: &mut Vec<u8>) -> Result<usize, &'static str> {
    out.push(match text.first() {
        Some(byte @ (b'"' | b'\\' | b'/')) => *byte,
        Some(b'b') => 8,
        Some(b'f') => 12,
        Some(b'n') => b'\n',
        Some(b'r') => b'\r',
        Some(b't') => b'\t',
        Some(b'u') => {
            let (character, len) = unicode(&text[1..]).ok_or("invalid unicode escape code")?;
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            return Ok(1 + len);
        }
        _ => return Err("invalid escape code"),
    });
    Ok(1)
}

/// Decodes the four hexadecimal digits of a `\u` escape, or both escapes of a surrogate pair.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let code = |text: &[u8]| {
        let digits = text.get(..4)?;
        digits.iter().try_fold(0, |code, byte| Some(code * 16 + char::from(*byte).to_digit(16)?))
    };
    let first = code(text)?;
    if let Some(character) = char::from_u32(first) {
        return Some((character, 4));
    }
    let second = code(text.get(4..)?.strip_prefix(b"\\u")?)?;
    let character = char::decode_utf16([first as u16, second as u16]).next()?.ok()?;
    Some((character, 10))
}
