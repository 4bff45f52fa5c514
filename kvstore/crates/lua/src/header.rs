//! The shebang line: optional in a script (`#!lua flags=no-writes`), and required in a function library
//! (`#!lua name=mylib`).

use crate::options::Dialect;

/// The source is not a valid script. The message is the error reply for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NoScript(pub(super) String);

/// The flags that a script declares in its shebang.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// The script is read-only.
    pub no_writes: bool,
    /// The script may run when the memory limit has been reached.
    pub allow_oom: bool,
    /// The script may run on a stale replica.
    pub allow_stale: bool,
    /// The script must not run in cluster mode.
    pub no_cluster: bool,
    /// The script may access keys in different hash slots.
    pub allow_cross_slot_keys: bool,
}

impl Flags {
    /// Parses the flags from the shebang of `source`.
    pub fn of(source: &[u8]) -> Result<Self, NoScript> {
        read(source, Dialect::Redis8).map(|(flags, _)| flags).map_err(NoScript)
    }

    /// The names of the flags that are set.
    pub fn names(mut self) -> impl Iterator<Item = &'static str> {
        self.fields().map(|(name, flag)| flag.then_some(name)).into_iter().flatten()
    }

    /// Sets the flag with this name. Returns false if there is none.
    pub(super) fn set(&mut self, name: &str) -> bool {
        self.fields().into_iter().find(|(known, _)| *known == name).map(|(_, flag)| *flag = true).is_some()
    }

    const fn fields(&mut self) -> [(&'static str, &mut bool); 5] {
        [
            ("no-writes", &mut self.no_writes),
            ("allow-oom", &mut self.allow_oom),
            ("allow-stale", &mut self.allow_stale),
            ("no-cluster", &mut self.no_cluster),
            ("allow-cross-slot-keys", &mut self.allow_cross_slot_keys),
        ]
    }
}

/// Parses the shebang, if any. Returns the flags and the remaining source, which keeps the newline so that
/// line numbers stay correct.
pub(super) fn read(source: &[u8], dialect: Dialect) -> Result<(Flags, &[u8]), String> {
    let mut flags = Flags::default();
    if !source.starts_with(b"#!") {
        return Ok((flags, source));
    }
    let Some(end) = source.iter().position(|byte| *byte == b'\n') else {
        return Err("ERR Invalid script shebang".to_owned());
    };
    let line = String::from_utf8_lossy(&source[..end]);
    let mut words = line.split_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    for word in words {
        let Some(names) = word.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {word}"));
        };
        if names.is_empty() && dialect >= Dialect::Redis8 {
            continue;
        }
        for name in names.split(',') {
            if !flags.set(name) {
                return Err(format!("ERR Unexpected flag in script shebang: {name}"));
            }
        }
    }
    Ok((flags, &source[end..]))
}

/// The error for an invalid name. Redis uses the same text for libraries and for functions.
pub(super) const INVALID_NAME: &str = "ERR Library names can only contain letters, numbers, or underscores(_) \
    and must be at least one character long";

pub(super) fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Parses the shebang of a function library. Returns the library's name and the remaining source.
pub(super) fn read_library(source: &[u8]) -> Result<(String, &[u8]), String> {
    const INVALID: &str = "ERR Invalid library metadata";
    let source = source.strip_prefix(b"#!").ok_or("ERR Missing library metadata")?;
    let (line, body) = source.split_at(source.iter().position(|byte| *byte == b'\n').ok_or(INVALID)?);
    let line = String::from_utf8_lossy(line);
    let (engine, options) = line.split_once(char::is_whitespace).unwrap_or((&line, ""));
    let mut name = None;
    for option in options.split_whitespace() {
        let Some((_, value)) = option.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"))
        else {
            return Err(format!("ERR Invalid metadata value given: {option}"));
        };
        let value = match value.chars().next() {
            Some(quote @ ('"' | '\'')) => value[1..].strip_suffix(quote).ok_or(INVALID)?,
            _ => value,
        };
        if name.replace(value).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".into());
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if !is_valid_name(name.as_bytes()) {
        return Err(INVALID_NAME.into());
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Engine '{engine}' not found"));
    }
    Ok((name.to_owned(), body))
}
