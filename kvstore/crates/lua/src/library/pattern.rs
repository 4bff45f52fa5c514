//! Lua pattern matching. Backtracking uses an explicit stack of choice points, so a pattern costs steps but
//! no native stack space.

use crate::{budget::Budget, fault::Fault};

const MAX_CAPTURES: usize = 32;
/// Maximum number of pending choice points.
const MAX_CHOICES: usize = 100_000;

/// The reason that matching was aborted.
#[derive(Debug)]
pub(super) enum Failure {
    /// The pattern is malformed or too complex.
    Pattern(&'static str),
    Budget(Fault),
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self::Budget(fault)
    }
}

/// The state of one capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capture {
    /// The closing parenthesis has not been reached.
    Open(usize),
    Range(usize, usize),
    /// A position capture, `()`.
    Place(usize),
}

/// An entry of the backtracking stack: an alternative to try, or a change to undo.
#[derive(Clone, Copy, Debug)]
enum Choice {
    /// Resume at these offsets.
    At { pattern: usize, text: usize },
    /// Retry with one fewer repetition of a `*` or `+` item.
    Fewer { pattern: usize, least: usize, most: usize },
    /// Retry with one more repetition of a `-` item.
    More { item: usize, pattern: usize, text: usize },
    /// Undo the opening of a capture.
    CaptureStart,
    /// Undo the closing of `capture`, which started at `from`.
    Ended { capture: usize, from: usize },
}

/// Matches a pattern against a text.
pub(super) struct Matcher<'t> {
    pub(super) text: &'t [u8],
    pub(super) pattern: &'t [u8],
    pub(super) captures: Vec<Capture>,
    choices: Vec<Choice>,
    budget: &'t mut Budget,
}

impl<'t> Matcher<'t> {
    pub(super) fn new(text: &'t [u8], pattern: &'t [u8], budget: &'t mut Budget) -> Self {
        Self { text, pattern, captures: Vec::new(), choices: Vec::new(), budget }
    }

    /// Matches the whole pattern at the text offset `from`. Returns the end of the match.
    pub(super) fn matches(&mut self, from: usize) -> Result<Option<usize>, Failure> {
        self.captures.clear();
        self.choices.clear();
        let mut pattern = 0;
        let mut text = from;
        loop {
            self.budget.steps(1)?;
            if pattern == self.pattern.len() {
                return Ok(Some(text));
            }
            let next = match self.element(pattern, text)? {
                Some(next) => Some(next),
                None => self.backtrack()?,
            };
            match next {
                Some(next) => (pattern, text) = next,
                None => return Ok(None),
            }
            if self.choices.len() > MAX_CHOICES {
                return Err(Failure::Pattern("pattern too complex"));
            }
        }
    }

    fn at(&self, pattern: usize) -> Option<u8> {
        self.pattern.get(pattern).copied()
    }

    /// Matches the element at `pattern`. Returns the next offsets in the pattern and the text.
    fn element(&mut self, pattern: usize, text: usize) -> Result<Option<(usize, usize)>, Failure> {
        match (self.at(pattern), self.at(pattern + 1)) {
            (Some(b'('), Some(b')')) => self.begin(Capture::Place(text)).map(|()| Some((pattern + 2, text))),
            (Some(b'('), _) => self.begin(Capture::Open(text)).map(|()| Some((pattern + 1, text))),
            (Some(b')'), _) => self.end(text).map(|()| Some((pattern + 1, text))),
            (Some(b'$'), None) => Ok((text == self.text.len()).then_some((pattern + 1, text))),
            (Some(b'%'), Some(b'b')) => Ok(self.balanced(pattern + 2, text)?.map(|text| (pattern + 4, text))),
            (Some(b'%'), Some(b'f')) => self.frontier(pattern + 2, text),
            (Some(b'%'), Some(digit @ b'0'..=b'9')) => {
                Ok(self.repeated(digit, text)?.map(|text| (pattern + 2, text)))
            }
            _ => self.item(pattern, text),
        }
    }

    /// Matches a character class with an optional quantifier.
    fn item(&mut self, item: usize, text: usize) -> Result<Option<(usize, usize)>, Failure> {
        let end = self.class_end(item)?;
        let next = end + 1;
        match self.at(end) {
            Some(b'?') => {
                if !self.is_in(item, end, text)? {
                    return Ok(Some((next, text)));
                }
                self.choices.push(Choice::At { pattern: next, text });
                Ok(Some((next, text + 1)))
            }
            Some(sign @ (b'*' | b'+')) => {
                let mut most = text;
                while self.is_in(item, end, most)? {
                    most += 1;
                }
                let least = text + usize::from(sign == b'+');
                if most < least {
                    return Ok(None);
                }
                self.choices.push(Choice::Fewer { pattern: next, least, most });
                Ok(Some((next, most)))
            }
            Some(b'-') => {
                self.choices.push(Choice::More { item, pattern: next, text });
                Ok(Some((next, text)))
            }
            _ => Ok(self.is_in(item, end, text)?.then_some((end, text + 1))),
        }
    }

    /// Backtracks to the most recent alternative.
    fn backtrack(&mut self) -> Result<Option<(usize, usize)>, Failure> {
        while let Some(choice) = self.choices.pop() {
            match choice {
                Choice::At { pattern, text } => return Ok(Some((pattern, text))),
                Choice::Fewer { pattern, least, most } if most > least => {
                    self.choices.push(Choice::Fewer { pattern, least, most: most - 1 });
                    return Ok(Some((pattern, most - 1)));
                }
                Choice::More { item, pattern, text } => {
                    let end = self.class_end(item)?;
                    if self.is_in(item, end, text)? {
                        self.choices.push(Choice::More { item, pattern, text: text + 1 });
                        return Ok(Some((pattern, text + 1)));
                    }
                }
                Choice::CaptureStart => _ = self.captures.pop(),
                Choice::Ended { capture, from } => self.captures[capture] = Capture::Open(from),
                Choice::Fewer { .. } => {}
            }
        }
        Ok(None)
    }

    fn begin(&mut self, capture: Capture) -> Result<(), Failure> {
        if self.captures.len() == MAX_CAPTURES {
            return Err(Failure::Pattern("too many captures"));
        }
        self.captures.push(capture);
        self.choices.push(Choice::CaptureStart);
        Ok(())
    }

    fn end(&mut self, text: usize) -> Result<(), Failure> {
        let open = self.captures.iter().rposition(|capture| matches!(capture, Capture::Open(_)));
        let Some(capture) = open else { return Err(Failure::Pattern("invalid pattern capture")) };
        if let Capture::Open(from) = self.captures[capture] {
            self.captures[capture] = Capture::Range(from, text);
            self.choices.push(Choice::Ended { capture, from });
        }
        Ok(())
    }

    /// `%bxy`: matches from an `x` to the `y` that balances it.
    fn balanced(&mut self, signs: usize, text: usize) -> Result<Option<usize>, Failure> {
        let (Some(open), Some(close)) = (self.at(signs), self.at(signs + 1)) else {
            return Err(Failure::Pattern("unbalanced pattern"));
        };
        if self.text.get(text) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (offset, byte) in self.text[text + 1..].iter().enumerate() {
            if offset.is_multiple_of(8) {
                self.budget.steps(1)?;
            }
            if *byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(text + offset + 2));
                }
            } else if *byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `%f[set]`: matches the boundary from a character outside the set to one inside it.
    fn frontier(&mut self, set: usize, text: usize) -> Result<Option<(usize, usize)>, Failure> {
        if self.at(set) != Some(b'[') {
            return Err(Failure::Pattern("missing '[' after '%f' in pattern"));
        }
        let end = self.class_end(set)?;
        self.budget.steps((end - set) / 4)?;
        let before = text.checked_sub(1).map_or(0, |before| self.text[before]);
        let behind = self.text.get(text).copied().unwrap_or(0);
        let is_in = |byte| in_set(&self.pattern[set + 1..end - 1], byte);
        Ok((!is_in(before) && is_in(behind)).then_some((end, text)))
    }

    /// `%1`: a backreference to an earlier capture.
    fn repeated(&mut self, digit: u8, text: usize) -> Result<Option<usize>, Failure> {
        let capture =
            usize::from(digit).checked_sub(usize::from(b'1')).and_then(|place| self.captures.get(place));
        let (from, to) = match capture {
            Some(Capture::Range(from, to)) => (from, to),
            // A position capture has no text to match.
            Some(Capture::Place(_)) => return Ok(None),
            _ => return Err(Failure::Pattern("invalid capture index")),
        };
        self.budget.charge_scan(to - from)?;
        Ok(self.text[text..].starts_with(&self.text[*from..*to]).then_some(text + to - from))
    }

    /// The end offset of the character class that starts at `class`.
    fn class_end(&mut self, class: usize) -> Result<usize, Failure> {
        match self.at(class) {
            Some(b'%') if class + 1 == self.pattern.len() => {
                Err(Failure::Pattern("malformed pattern (ends with '%')"))
            }
            Some(b'%') => Ok(class + 2),
            Some(b'[') => {
                let mut at = class + 1 + usize::from(self.at(class + 1) == Some(b'^'));
                // A `]` in the first position is a member of the set.
                loop {
                    let missing = Failure::Pattern("malformed pattern (missing ']')");
                    let byte = self.at(at).ok_or(missing)?;
                    at += if byte == b'%' { 2 } else { 1 };
                    if self.at(at) == Some(b']') {
                        self.budget.steps((at - class) / 8)?;
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(class + 1),
        }
    }

    /// Whether the byte at offset `text` exists and belongs to the class.
    fn is_in(&mut self, class: usize, end: usize, text: usize) -> Result<bool, Failure> {
        let Some(&byte) = self.text.get(text) else { return Ok(false) };
        if text.is_multiple_of(8) {
            self.budget.steps(1)?;
        }
        Ok(match self.pattern[class..end] {
            [b'.'] => true,
            [b'%', class] => in_class(class, byte),
            [b'[', ref set @ .., b']'] => {
                self.budget.steps(set.len() / 16)?;
                in_set(set, byte)
            }
            ref literal => literal == [byte],
        })
    }
}

/// Whether `byte` is in `set`, which is given without its enclosing brackets.
fn in_set(set: &[u8], byte: u8) -> bool {
    let (negated, mut set) = match set {
        [b'^', set @ ..] => (true, set),
        set => (false, set),
    };
    loop {
        let found;
        (found, set) = match set {
            [] => return negated,
            [b'%', class, rest @ ..] => (in_class(*class, byte), rest),
            [from, b'-', to, rest @ ..] => ((*from..=*to).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if found {
            return !negated;
        }
    }
}

/// Whether `byte` is in a class such as `%a` or `%d`. Any other escaped character matches itself.
fn in_class(class: u8, byte: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | 9..=13),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}
