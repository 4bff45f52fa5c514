//! Splits source text into tokens.

use super::number;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token<'s> {
    Name(&'s [u8]),
    String(Vec<u8>),
    Number(f64),
    /// A keyword, an operator or a bracket.
    Sign(&'static str),
    /// A character that starts no valid token.
    Other,
    End,
}

const KEYWORDS: [&str; 21] = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil",
    "not", "or", "repeat", "return", "then", "true", "until", "while",
];

/// Longest first, so that the first match is the longest.
const SYMBOLS: [&str; 26] = [
    "...", "..", "==", "~=", "<=", ">=", "+", "-", "*", "/", "%", "^", "#", "<", ">", "=", "(", ")", "{",
    "}", "[", "]", ";", ":", ",", ".",
];

/// A syntax error message, without the chunk name and line number.
pub(super) type SyntaxError = String;

#[derive(Debug)]
pub(super) struct Lexer<'s> {
    source: &'s [u8],
    /// Offset of the next unread byte.
    at: usize,
    /// Offset of the most recent token.
    start: usize,
    pub(super) line: u32,
}

impl<'s> Lexer<'s> {
    pub(super) fn new(source: &'s [u8]) -> Self {
        Self { source, at: 0, start: 0, line: 1 }
    }

    /// Builds an error that quotes the most recent token.
    pub(super) fn near(&self, what: &str) -> SyntaxError {
        let text = &self.source[self.start..self.at.min(self.source.len())];
        near(what, if text.is_empty() { b"<eof>" } else { text })
    }

    fn near_end(&mut self, what: &str) -> SyntaxError {
        self.start = self.source.len();
        self.at = self.start;
        self.near(what)
    }

    fn peek(&self, ahead: usize) -> u8 {
        self.source.get(self.at + ahead).copied().unwrap_or(0)
    }

    fn rest(&self) -> &'s [u8] {
        self.source.get(self.at..).unwrap_or_default()
    }

    pub(super) fn next(&mut self) -> Result<Token<'s>, SyntaxError> {
        self.skip_blanks()?;
        self.start = self.at;
        let Some(&first) = self.source.get(self.at) else { return Ok(Token::End) };
        match first {
            b'a'..=b'z' | b'A'..=b'Z' | b'_' => Ok(self.word()),
            b'0'..=b'9' => self.number(),
            b'.' if self.peek(1).is_ascii_digit() => self.number(),
            b'"' | b'\'' => self.string(first),
            b'[' if self.long_bracket().is_some() => Ok(Token::String(self.long_string("string")?)),
            _ => {
                let rest = self.rest();
                let begins = |sign: &&str| sign.as_bytes()[0] == first && rest.starts_with(sign.as_bytes());
                let sign = SYMBOLS.into_iter().find(begins);
                self.at += sign.map_or(1, str::len);
                Ok(sign.map_or(Token::Other, Token::Sign))
            }
        }
    }

    fn skip_blanks(&mut self) -> Result<(), SyntaxError> {
        loop {
            match self.peek(0) {
                b'\n' => self.line += 1,
                b' ' | b'\t' | b'\r' | 11 | 12 => {}
                b'-' if self.peek(1) == b'-' => {
                    self.start = self.at;
                    self.at += 2;
                    if self.peek(0) == b'[' && self.long_bracket().is_some() {
                        self.long_string("comment")?;
                    } else {
                        let rest = self.rest();
                        self.at += rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len());
                    }
                    continue;
                }
                _ => return Ok(()),
            }
            self.at += 1;
        }
    }

    fn word(&mut self) -> Token<'s> {
        let rest = self.rest();
        let len =
            rest.iter().position(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').unwrap_or(rest.len());
        let word = &rest[..len];
        self.at += len;
        let keyword = KEYWORDS.into_iter().find(|keyword| keyword.as_bytes() == word);
        keyword.map_or_else(|| Token::Name(word), Token::Sign)
    }

    fn number(&mut self) -> Result<Token<'s>, SyntaxError> {
        while matches!(self.peek(0), b'0'..=b'9' | b'.') {
            self.at += 1;
        }
        if matches!(self.peek(0), b'e' | b'E') && matches!(self.peek(1), b'+' | b'-') {
            self.at += 2;
        }
        // Consume trailing alphanumerics too. They are an error unless they are exponent or hexadecimal
        // digits.
        while self.peek(0).is_ascii_alphanumeric() || self.peek(0) == b'_' {
            self.at += 1;
        }
        let text = &self.source[self.start..self.at];
        number::parse(text).map(Token::Number).ok_or_else(|| self.near("malformed number"))
    }

    fn string(&mut self, quote: u8) -> Result<Token<'s>, SyntaxError> {
        let mut text = Vec::new();
        self.at += 1;
        loop {
            let Some(&byte) = self.source.get(self.at) else {
                return Err(self.near_end("unfinished string"));
            };
            self.at += 1;
            match byte {
                b'\n' | b'\r' => {
                    self.at -= 1;
                    return Err(self.near("unfinished string"));
                }
                b'\\' => self.escape(&mut text).map_err(|what| near(what, &[&[quote], &*text].concat()))?,
                _ if byte == quote => return Ok(Token::String(text)),
                _ => text.push(byte),
            }
        }
    }

    /// Decodes the escape sequence after a backslash.
    fn escape(&mut self, text: &mut Vec<u8>) -> Result<(), &'static str> {
        // At the end of the input, the caller reports the unfinished string.
        let Some(&byte) = self.source.get(self.at) else { return Ok(()) };
        self.at += 1;
        text.push(match byte {
            b'a' => 7,
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'v' => 11,
            b'\n' => {
                self.line += 1;
                b'\n'
            }
            b'0'..=b'9' => {
                let mut code = u32::from(byte - b'0');
                for _ in 0..2 {
                    if self.peek(0).is_ascii_digit() {
                        code = code * 10 + u32::from(self.peek(0) - b'0');
                        self.at += 1;
                    }
                }
                u8::try_from(code).map_err(|_| "escape sequence too large")?
            }
            other => other,
        });
        Ok(())
    }

    /// If a long bracket opens here, returns its level: the number of `=` signs.
    fn long_bracket(&self) -> Option<usize> {
        let inside = self.rest().get(1..)?;
        let level = inside.iter().take_while(|byte| **byte == b'=').count();
        (inside.get(level) == Some(&b'[')).then_some(level)
    }

    fn long_string(&mut self, what: &str) -> Result<Vec<u8>, SyntaxError> {
        let level = self.long_bracket().unwrap_or(0);
        self.at += level + 2;
        // A newline directly after the opening bracket is not part of the string.
        if self.peek(0) == b'\r' && self.peek(1) == b'\n' {
            self.at += 1;
        }
        if self.peek(0) == b'\n' {
            self.at += 1;
            self.line += 1;
        }
        let from = self.at;
        while let Some(&byte) = self.source.get(self.at) {
            let inside = &self.source[self.at + 1..];
            let closes = byte == b']'
                && inside.get(level) == Some(&b']')
                && inside[..level].iter().all(|byte| *byte == b'=');
            if closes {
                let text = self.source[from..self.at].to_vec();
                self.at += level + 2;
                return Ok(text);
            }
            self.line += u32::from(byte == b'\n');
            self.at += 1;
        }
        Err(self.near_end(&format!("unfinished long {what}")))
    }
}

/// Builds an error that quotes `text`.
fn near(what: &str, text: &[u8]) -> SyntaxError {
    const LONGEST: usize = 80;
    format!("{what} near '{}'", String::from_utf8_lossy(&text[..text.len().min(LONGEST)]))
}
