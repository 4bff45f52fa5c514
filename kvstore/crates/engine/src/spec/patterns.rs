//! The key and channel patterns of an ACL selector.
//!
//! The server checks a client's commands with this code and the state machine checks a script's calls, so the
//! two cannot disagree. The results are replicated behavior from cluster version 4 on.

use super::{
    changes::is_stream_name,
    flags::Flags,
    glob,
    key_specs::{Call, Permission},
};

/// Why a selector denies a command. If all selectors deny it, the greatest value is reported, as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command or subcommand.
    Command,
    /// The command names no key but may return any, and the user cannot read all.
    AllKeys,
    /// The key at this argument position.
    Key(usize),
    /// The channel at this argument position.
    Channel(usize),
    /// This option of `SORT` requires read permission for all keys.
    SortOption(&'static str),
}

impl Denied {
    /// Redis' error message, which names neither keys nor channels. For a client, `prefix` is `NOPERM`.
    pub fn error(self, prefix: &str, user: &str, command: &str) -> String {
        match self {
            Self::Command => {
                format!("{prefix} User {user} has no permissions to run the '{command}' command")
            }
            Self::AllKeys | Self::Key(_) => format!("{prefix} No permissions to access a key"),
            Self::Channel(_) => format!("{prefix} No permissions to access a channel"),
            Self::SortOption(option) => {
                format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
            }
        }
    }
}

/// Glob patterns. The server owns their strings, while the state machine borrows them from the log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patterns<P> {
    /// Key patterns, each with the access that it grants.
    pub keys: Vec<(P, Permission)>,
    /// Channel patterns.
    pub channels: Vec<P>,
}

impl<P: AsRef<str>> Patterns<P> {
    /// Checks the keys and channels that a command names.
    pub fn check<'a>(&self, call: &Call<'_, impl Fn(usize) -> &'a [u8]>) -> Result<(), Denied> {
        if call.command.flags.has(Flags::PUBSUB) {
            return self.check_channels(call);
        }
        let denied = call.keys().filter(|(at, flags)| !self.allows_key(call.get(*at), flags.requires));
        if let Some(position) = denied.map(|(position, _)| position).min() {
            return Err(Denied::Key(position));
        }
        match call.sort_lookup() {
            Some(option) if !self.allows_all_keys(Permission::READ) => Err(Denied::SortOption(option)),
            _ => Ok(()),
        }
    }

    /// A change stream reveals the names and values of other keys, so any use of it also requires read
    /// permission for all keys.
    pub fn check_change_streams<'a>(
        &self,
        call: &Call<'_, impl Fn(usize) -> &'a [u8]>,
    ) -> Result<(), Denied> {
        if self.allows_all_keys(Permission::READ) {
            return Ok(());
        }
        let streams = call.keys().map(|(position, _)| position).filter(|at| is_stream_name(call.get(*at)));
        streams.min().map_or(Ok(()), |position| Err(Denied::Key(position)))
    }

    fn check_channels<'a>(&self, call: &Call<'_, impl Fn(usize) -> &'a [u8]>) -> Result<(), Denied> {
        let mut positions = match call.command.name {
            "publish" | "spublish" => 1..2,
            "psubscribe" | "ssubscribe" | "subscribe" => 1..call.len,
            // Unsubscribing needs no permission.
            _ => return Ok(()),
        };
        let is_pattern = call.command.name == "psubscribe";
        let denied = positions.find(|position| !self.allows_channel(call.get(*position), is_pattern));
        denied.map_or(Ok(()), |position| Err(Denied::Channel(position)))
    }

    /// One pattern must grant all that is required: `%R~a* %W~*b` does not allow `INCR ab`.
    pub fn allows_key(&self, key: &[u8], required: Permission) -> bool {
        let mut sufficient = self.keys.iter().filter(|(_, granted)| granted.includes(required));
        sufficient.any(|(pattern, _)| glob::matches(pattern.as_ref().as_bytes(), key))
    }

    /// Whether the pattern `*` grants `required`.
    pub fn allows_all_keys(&self, required: Permission) -> bool {
        self.keys.iter().any(|(pattern, granted)| pattern.as_ref() == "*" && granted.includes(required))
    }

    /// A subscription to a pattern is allowed only if `channels` contains that exact pattern or `*`.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let mut patterns = self.channels.iter().map(|pattern| pattern.as_ref().as_bytes());
        if is_pattern {
            patterns.any(|pattern| pattern == b"*" || pattern == name)
        } else {
            patterns.any(|pattern| glob::matches(pattern, name))
        }
    }

    /// Whether the channel pattern `*` is present.
    pub fn allows_all_channels(&self) -> bool {
        self.channels.iter().any(|pattern| pattern.as_ref() == "*")
    }
}
