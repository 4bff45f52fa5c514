//! What the client may do who runs a script, if that is not everything.
//!
//! It goes along with the script: only servers know the users, and these may change while the command is on its way. For each
//! of the client's selectors it says `+` or `-`, whether commands are allowed, then those for which the contrary holds, then
//! the keys and channels as in `ACL SETUSER`: `+ flushall keys ~app:* %R~shared:* &news`.

use crate::machine::{Refused, glob};

const NO_KEY: &str = "ERR The user executing the script can't access at least one of the keys mentioned in the command arguments";

/// What a client may do; any of the selectors is enough.
#[derive(Debug)]
pub(super) struct Grant<'a>(Vec<Selector<'a>>);

#[derive(Debug)]
struct Selector<'a> {
    allows: bool,
    except: Vec<&'a str>,
    keys: Vec<Keys<'a>>,
    channels: Vec<&'a [u8]>,
}

#[derive(Debug)]
struct Keys<'a> {
    pattern: &'a [u8],
    read: bool,
    write: bool,
}

impl<'a> Grant<'a> {
    pub(super) fn read(text: &'a [u8]) -> Result<Self, Refused> {
        let malformed = || Refused::new("ERR malformed rights of a script");
        let mut selectors: Vec<Selector<'_>> = Vec::new();
        for word in std::str::from_utf8(text).map_err(|_| malformed())?.split(' ') {
            if ["+", "-"].contains(&word) {
                selectors.push(Selector {
                    allows: word == "+",
                    except: Vec::new(),
                    keys: Vec::new(),
                    channels: Vec::new(),
                });
                continue;
            }
            let selector = selectors.last_mut().ok_or_else(malformed)?;
            if let Some(channel) = word.strip_prefix('&') {
                selector.channels.push(channel.as_bytes());
                continue;
            }
            match word.split_once('~') {
                None => selector.except.push(word),
                Some((access, pattern)) => {
                    let pattern = pattern.as_bytes();
                    selector.keys.push(Keys { pattern, read: access != "%W", write: access != "%R" });
                }
            }
        }
        Ok(Self(selectors))
    }

    /// Whether the client may run this command on these keys.
    pub(super) fn check(&self, command: &str, writes: bool, keys: &[&[u8]]) -> Result<(), Refused> {
        self.check_all(command, |selector| keys.iter().all(|key| selector.covers(key, writes)), NO_KEY)
    }

    /// Whether the client may read any key with this command.
    pub(super) fn check_pattern(&self, command: &str) -> Result<(), Refused> {
        let is_all = |keys: &Keys<'_>| keys.pattern == b"*" && keys.read;
        self.check_all(command, |selector| selector.keys.iter().any(is_all), NO_KEY)
    }

    /// Whether the client may publish there with this command.
    pub(super) fn check_channel(&self, command: &str, channel: &[u8]) -> Result<(), Refused> {
        self.check_all(
            command,
            |selector| selector.channels.iter().any(|pattern| glob::matches(pattern, channel)),
            "ERR The user executing the script can't publish to the channel mentioned in the command",
        )
    }

    /// Whether a selector allows the command, and what else it is about; else the reason.
    fn check_all(
        &self,
        command: &str,
        covers: impl Fn(&Selector<'_>) -> bool,
        otherwise: &str,
    ) -> Result<(), Refused> {
        let is_named = |selector: &Selector<'_>| {
            selector.except.iter().any(|except| except.eq_ignore_ascii_case(command))
        };
        let mut allowing = self.0.iter().filter(|selector| selector.allows != is_named(selector)).peekable();
        if allowing.peek().is_none() {
            return Err(Refused::new(
                "ERR The user executing the script can't run this command or subcommand",
            ));
        }
        if allowing.any(covers) { Ok(()) } else { Err(Refused::new(otherwise)) }
    }
}

impl Selector<'_> {
    fn covers(&self, key: &[u8], writes: bool) -> bool {
        let mut allowed = self.keys.iter().filter(|keys| if writes { keys.write } else { keys.read });
        allowed.any(|keys| glob::matches(keys.pattern, key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_selector_allows_its_commands_on_its_keys() {
        let grant = Grant::read(b"+ flushall ~app:* %R~shared:* - get ~*").unwrap();
        let may = |command, writes, key: &[u8]| grant.check(command, writes, &[key]).is_ok();
        assert!(may("set", true, b"app:1") && may("SET", true, b"app:1"));
        assert!(!may("set", true, b"other") && !may("set", true, b"shared:1"));
        assert!(grant.check_pattern("sort").is_err() && grant.check_pattern("get").is_ok());
        assert!(may("strlen", false, b"shared:1") && !may("strlen", false, b"other"));
        assert!(may("get", false, b"other"), "the second selector says so");
        assert!(grant.check("FLUSHALL", true, &[]).unwrap_err().0.contains("can't run"));
        let grant = Grant::read(b"+ ~* &app:* &a~b").unwrap();
        let may = |channel| grant.check_channel("publish", channel).is_ok();
        assert!(may(b"app:1") && may(b"a~b") && !may(b"other"));
        assert!(Grant::read(b"get").is_err() && Grant::read(b"\xff").is_err());
    }
}
