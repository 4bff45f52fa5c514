//! The optional shebang line of a script, such as `#!lua flags=no-writes,allow-stale`.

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
        read(source).map(|(flags, _)| flags).map_err(NoScript)
    }
}

/// Parses the shebang, if any. Returns the flags and the remaining source, which keeps the newline so that
/// line numbers stay correct.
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
