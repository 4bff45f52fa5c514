//! The first line of a script, which may say what it needs: `#!lua flags=no-writes,allow-stale`.

use super::NoScript;

/// What a script says about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// It writes nothing.
    pub no_writes: bool,
    /// It may run when there is no room for more data.
    pub allow_oom: bool,
    /// It may run on a node that is behind.
    pub allow_stale: bool,
    /// It refuses to run in a cluster.
    pub no_cluster: bool,
    /// Its keys may belong to several hash slots.
    pub allow_cross_slot_keys: bool,
}

impl Flags {
    /// What the first line of a script's text says.
    pub fn of(source: &[u8]) -> Result<Self, NoScript> {
        read(source).map(|(flags, _)| flags).map_err(NoScript)
    }
}

/// Reads the first line if it begins with `#!`; returns the text behind it, with the line's end.
pub(super) fn read(source: &[u8]) -> Result<(Flags, &[u8]), String> {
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
        for name in names.split(',') {
            let flag = match name {
                "no-writes" => &mut flags.no_writes,
                "allow-oom" => &mut flags.allow_oom,
                "allow-stale" => &mut flags.allow_stale,
                "no-cluster" => &mut flags.no_cluster,
                "allow-cross-slot-keys" => &mut flags.allow_cross_slot_keys,
                _ => return Err(format!("ERR Unexpected flag in script shebang: {name}")),
            };
            *flag = true;
        }
    }
    Ok((flags, &source[end..]))
}
