//! The permissions of a restricted user, which travel with each of that user's scripts.
//!
//! Only the first group stores users, and they may change while a command is in flight, so the server puts
//! the permissions into the log entry. A grant is a list of words:
//!
//! ```text
//! user=app + flushall xgroup|destroy ~app:* %R~shared:* &news - get ~*
//! ```
//!
//! Each selector starts with `+` or `-`, which allows or denies commands by default. Then come the commands
//! that are exceptions to that default, `command|argument` for each first argument whose permission differs
//! from its command's, and key and channel patterns as in `ACL SETUSER`.
//!
//! A grant without `user=` has the format of cluster versions 2 and 3. Logs contain such entries, so
//! [`Grant::check_legacy`] must keep its results and its error messages.

use kvstore_resp::is;

use crate::exec::KeyAccess;
use crate::spec::{Behavior, Command, CommandError, Denied, Flags, Outcome, Patterns, Permission, invalid};

/// The commands with subcommands that scripts can call.
const CONTAINERS: [&str; 3] = ["object", "xgroup", "xinfo"];

/// A call is allowed if any selector allows it.
#[derive(Debug)]
pub(super) struct Grant<'a> {
    /// `None` in the legacy format.
    user: Option<&'a str>,
    selectors: Vec<Selector<'a>>,
    has_change_stream: bool,
}

#[derive(Debug, Default)]
struct Selector<'a> {
    allows_by_default: bool,
    commands: Vec<&'a str>,
    first_arguments: Vec<(&'a str, &'a str)>,
    patterns: Patterns<&'a str>,
}

impl<'a> Grant<'a> {
    pub(super) fn parse(text: &'a [u8], behavior: &Behavior) -> Outcome<Self> {
        let malformed = || invalid("malformed rights of a script");
        let mut words = std::str::from_utf8(text).map_err(|_| malformed())?.split(' ').peekable();
        let user = words.next_if(|word| behavior.grants_name_users && word.starts_with("user="));
        let mut selectors: Vec<Selector<'_>> = Vec::new();
        for word in words {
            match word {
                "+" | "-" => {
                    selectors.push(Selector { allows_by_default: word == "+", ..Selector::default() });
                }
                _ => selectors.last_mut().ok_or_else(malformed)?.add(word),
            }
        }
        let user = user.and_then(|word| word.strip_prefix("user="));
        Ok(Self { user, selectors, has_change_stream: behavior.has_change_stream })
    }

    /// Checks one call of a script. `arguments` starts with the command's name.
    pub(super) fn check(&self, command: &Command, access: KeyAccess, arguments: &[&[u8]]) -> Outcome {
        let call = access.call(command, arguments.len(), |position: usize| arguments[position]);
        let check_streams = |selector: &Selector<'_>| {
            if self.has_change_stream { selector.patterns.check_change_streams(&call) } else { Ok(()) }
        };
        let Some(user) = self.user else {
            let selectors = self.selectors.iter().filter(|selector| check_streams(selector).is_ok());
            return Self::check_legacy(selectors, command, arguments);
        };
        let mut denied = Denied::Command;
        for selector in self.selectors.iter().filter(|selector| selector.allows(command.name, call.get(1))) {
            match selector.patterns.check(&call).and_then(|()| check_streams(selector)) {
                Ok(()) => return Ok(()),
                Err(reason) => denied = denied.max(reason),
            }
        }
        let name = full_name(command.name, call.get(1));
        Err(CommandError::Verbatim(denied.error("ERR ACL failure in script:", user, &name)))
    }

    /// A write command requires write permission for all its keys, any other command read permission.
    fn check_legacy<'s>(
        selectors: impl Iterator<Item = &'s Selector<'s>> + Clone,
        command: &Command,
        arguments: &[&[u8]],
    ) -> Outcome {
        let denied = |what| Err(invalid(format!("The user executing the script can't {what}")));
        let allowing = selectors.filter(|selector| selector.allows(command.name, b""));
        let any = |allows: &dyn Fn(&Patterns<&str>) -> bool| allowing.clone().any(|it| allows(&it.patterns));
        if !any(&|_| true) {
            return denied("run this command or subcommand");
        }
        if command.flags.has(Flags::PUBSUB) {
            let channel = arguments.get(1).copied().unwrap_or_default();
            let is_allowed = any(&|patterns| patterns.allows_channel(channel, false));
            return if is_allowed {
                Ok(())
            } else {
                denied("publish to the channel mentioned in the command")
            };
        }
        let required = if command.flags.has(Flags::WRITE) { Permission::WRITE } else { Permission::READ };
        let keys = command.keys.positions(arguments.len(), |position| arguments[position]);
        let is_allowed = any(&|patterns| keys.clone().all(|at| patterns.allows_key(arguments[at], required)))
            && (!command.reads_by_pattern(arguments.iter().skip(1).copied())
                || any(&|patterns| patterns.allows_all_keys(Permission::READ)));
        if is_allowed {
            Ok(())
        } else {
            denied("access at least one of the keys mentioned in the command arguments")
        }
    }
}

/// The command name for error messages. It includes the subcommand, if any: `xgroup|destroy`.
fn full_name(command: &str, first_argument: &[u8]) -> String {
    if CONTAINERS.contains(&command) && first_argument.iter().all(u8::is_ascii_alphabetic) {
        format!("{command}|{}", String::from_utf8_lossy(first_argument).to_ascii_lowercase())
    } else {
        command.to_owned()
    }
}

impl<'a> Selector<'a> {
    fn add(&mut self, word: &'a str) {
        if let Some(channel) = word.strip_prefix('&') {
            self.patterns.channels.push(channel);
        } else if let Some((prefix, pattern)) = word.split_once('~').filter(|_| word.starts_with(['~', '%']))
        {
            self.patterns.keys.push((pattern, Permission { read: prefix != "%W", write: prefix != "%R" }));
        } else if let Some(first_argument) = word.split_once('|') {
            self.first_arguments.push(first_argument);
        } else {
            self.commands.push(word);
        }
    }

    fn allows(&self, command: &str, first_argument: &[u8]) -> bool {
        let mut exceptions = self.first_arguments.iter();
        let is_exception =
            exceptions.any(|(name, argument)| *name == command && is(first_argument, argument));
        self.allows_by_default ^ self.commands.contains(&command) ^ is_exception
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterVersion;
    use crate::op;

    /// Returns the error message, or an empty string if the call is allowed.
    fn check(grant: &str, line: &str) -> String {
        let arguments: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let operation = op::named(arguments[0]).unwrap();
        let grant = Grant::parse(grant.as_bytes(), Behavior::at(ClusterVersion::NEWEST)).unwrap();
        grant
            .check(&operation.command, operation.key_access, &arguments)
            .err()
            .map_or_default(|error| error.to_string())
    }

    #[test]
    fn a_legacy_grant_keeps_its_results_and_its_errors() {
        let grant = "+ flushall ~app:* %R~shared:* &a~b - get ~*";
        for line in ["SET app:1 x", "STRLEN shared:1", "GET other", "PUBLISH a~b x", "SORT app:1 GET #"] {
            assert_eq!(check(grant, line), "", "{line}");
        }
        let key = "access at least one of the keys mentioned in the command arguments";
        for (line, error) in [
            ("SET shared:1 x", key),
            ("COPY shared:1 app:1", key),
            ("STRLEN other", key),
            ("SORT app:1 BY w*", key),
            ("FLUSHALL", "run this command or subcommand"),
            ("PUBLISH other x", "publish to the channel mentioned in the command"),
        ] {
            assert_eq!(check(grant, line), format!("ERR The user executing the script can't {error}"));
        }
    }

    #[test]
    fn a_grant_applies_per_key_and_per_subcommand() {
        let grant = "user=app + xgroup|destroy get get|a~b %R~in %W~out ~a~b";
        for line in ["COPY in out", "LPUSH out x", "STRLEN out", "XGROUP CREATE out g 0", "GET a~b"] {
            assert_eq!(check(grant, line), "", "{line}");
        }
        for (line, error) in [
            ("COPY out in", "No permissions to access a key"),
            ("LPOP out", "No permissions to access a key"),
            ("GET in", "User app has no permissions to run the 'get' command"),
            ("XGROUP Destroy out g", "User app has no permissions to run the 'xgroup|destroy' command"),
        ] {
            assert_eq!(check(grant, line), format!("ERR ACL failure in script: {error}"));
        }
    }

    #[test]
    fn the_change_stream_requires_read_permission_for_all_keys() {
        let read = "XRANGE __kvstore__:changes - +";
        for user in ["", "user=app "] {
            assert_eq!(check(&format!("{user}+ %R~*"), read), "");
            assert_ne!(check(&format!("{user}+ ~__kvstore__:changes ~app:* %W~*"), read), "");
        }
    }

    #[test]
    fn a_grant_with_a_user_is_malformed_before_cluster_version_4() {
        assert!(Grant::parse(b"user=app + ~*", Behavior::at(ClusterVersion::V3)).is_err());
        assert!(
            Grant::parse(b"get", Behavior::at(ClusterVersion::NEWEST)).is_err()
                && Grant::parse(b"\xff", Behavior::at(ClusterVersion::NEWEST)).is_err()
        );
    }
}
