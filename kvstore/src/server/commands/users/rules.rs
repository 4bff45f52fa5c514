//! What a user may do, in the words of Redis: `on >secret ~app:* +@read -keys`.

use std::{collections::BTreeMap, fmt};

use super::{
    categories,
    channels::Channels,
    password::{self, Hash},
};
use crate::{
    commands::{Command, Flags},
    machine::matches,
    resp::{Args, is, number::hexadecimal},
    server::commands::{COMMANDS, Row, find},
};

/// Commands that write and tell nothing of what was there before.
const TELL_NOTHING: [&str; 16] = [
    "append",
    "del",
    "expire",
    "expireat",
    "mset",
    "msetnx",
    "persist",
    "pexpire",
    "pexpireat",
    "psetex",
    "restore",
    "set",
    "setex",
    "setnx",
    "setrange",
    "unlink",
];

/// A user, as the cluster knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) struct User {
    is_on: bool,
    needs_no_password: bool,
    passwords: Vec<Hash>,
    /// What is allowed; any of them is enough.
    selectors: Vec<Selector>,
}

/// Commands that may be run on keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::server) struct Selector {
    /// As they were given, without those that others have replaced.
    said: Vec<String>,
    /// By position in the table of commands.
    commands: Vec<bool>,
    /// Where a subcommand is allowed or not otherwise than its command.
    subcommands: BTreeMap<(usize, String), bool>,
    keys: Vec<KeyPattern>,
    channels: Channels,
}

/// Keys that may be read, or written, or both.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    pattern: String,
    read: bool,
    write: bool,
}

impl fmt::Display for KeyPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let access = match (self.read, self.write) {
            (true, false) => "%R",
            (false, true) => "%W",
            _ => "",
        };
        write!(f, "{access}~{}", self.pattern)
    }
}

/// Why something is not allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::server) enum Denied {
    /// The command, with its subcommand.
    Command(String),
    Key(Vec<u8>),
    Channel(Vec<u8>),
}

const SYNTAX_ERROR: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";

impl Default for User {
    /// A new user, who may do nothing.
    fn default() -> Self {
        Self {
            is_on: false,
            needs_no_password: false,
            passwords: Vec::new(),
            selectors: vec![Selector::none()],
        }
    }
}

impl User {
    /// Whoever connects is this user while nobody has said otherwise, and may do everything.
    pub(in crate::server) fn open() -> Self {
        let mut user = Self::default();
        for rule in ["on", "nopass", "~*", "&*", "+@all"] {
            let applied = user.apply(rule);
            debug_assert!(applied.is_ok());
        }
        user
    }

    /// Reads what [`Display`](fmt::Display) has written; rules that this release does not know allow nothing.
    pub(super) fn read(text: &str) -> Self {
        let mut user = Self::default();
        for rule in with_whole_parentheses(text.split_ascii_whitespace()) {
            if let Err(why) = user.apply(&rule) {
                tracing::warn!(rule, why, "a rule of a user means nothing to this release");
            }
        }
        user
    }

    /// Whether this password, or none, is enough.
    pub(in crate::server) fn admits(&self, password: &[u8]) -> bool {
        let hash = password::hash(password);
        // All are compared, so that the time tells nothing.
        let is_right =
            self.passwords.iter().fold(false, |found, known| found | password::are_equal(known, &hash));
        self.is_on && (self.needs_no_password || is_right)
    }

    /// Whether clients are this user without a word.
    pub(in crate::server) fn is_open(&self) -> bool {
        self.is_on && self.needs_no_password
    }

    /// Whether it may do everything, so that nothing needs to be looked at but channels.
    pub(in crate::server) fn may_do_all(&self) -> bool {
        let root = &self.selectors[0];
        root.subcommands.is_empty()
            && root.commands.iter().all(|allowed| *allowed)
            && root.keys.iter().any(|key| key.pattern == "*" && key.read && key.write)
    }

    /// Whether it may listen and publish everywhere.
    pub(super) fn may_say_all(&self) -> bool {
        self.selectors[0].channels.are_all()
    }

    /// Whether it may listen to a channel, or to a pattern.
    pub(super) fn may_listen(&self, is_pattern: bool, name: &[u8]) -> bool {
        self.selectors.iter().any(|selector| selector.channels.allow(is_pattern, name))
    }

    /// Changes the user as one rule says.
    pub(in crate::server) fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        let root = &mut self.selectors[0];
        match rule {
            "on" => self.is_on = true,
            "off" => self.is_on = false,
            "nopass" => {
                self.needs_no_password = true;
                self.passwords.clear();
            }
            "resetpass" => {
                self.needs_no_password = false;
                self.passwords.clear();
            }
            "sanitize-payload" | "skip-sanitize-payload" => {}
            "clearselectors" => self.selectors.truncate(1),
            "reset" => *self = Self::default(),
            _ => match rule.as_bytes().first() {
                Some(b'>') => self.add_password(password::hash(&rule.as_bytes()[1..])),
                Some(b'#') => {
                    let hash = password::parse(&rule[1..]).ok_or(
                        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
                         characters",
                    )?;
                    self.add_password(hash);
                }
                Some(b'<') => self.remove_password(password::hash(&rule.as_bytes()[1..]))?,
                Some(b'!') => self.remove_password(password::parse(&rule[1..]).ok_or(SYNTAX_ERROR)?)?,
                Some(b'(') => {
                    let inner = rule[1..].strip_suffix(')').ok_or(SYNTAX_ERROR)?;
                    let mut selector = Selector::none();
                    for rule in inner.split_ascii_whitespace() {
                        selector.apply(rule)?;
                    }
                    self.selectors.push(selector);
                }
                _ => root.apply(rule)?,
            },
        }
        Ok(())
    }

    fn add_password(&mut self, hash: Hash) {
        self.needs_no_password = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: Hash) -> Result<(), &'static str> {
        let at = self.passwords.iter().position(|known| *known == hash);
        let at = at.ok_or("The password you are trying to remove from the user does not exist")?;
        self.passwords.remove(at);
        Ok(())
    }

    /// Whether it may run a command; else why not.
    pub(in crate::server) fn allows(&self, index: usize, args: Args<'_>) -> Result<(), Denied> {
        let row = &COMMANDS[index];
        let mut denied = None;
        for selector in &self.selectors {
            let Some(why) = selector.denies(index, row, args) else {
                return Ok(());
            };
            // What comes nearest is told.
            if !matches!(denied, Some(Denied::Key(_) | Denied::Channel(_))) {
                denied = Some(why);
            }
        }
        Err(denied.unwrap_or_else(|| Denied::Command(row.name.into())))
    }

    /// Whether it may run a command without keys and subcommands.
    pub(in crate::server) fn may_run(&self, name: &str) -> bool {
        find(name.as_bytes())
            .is_some_and(|index| self.selectors.iter().any(|selector| selector.commands[index]))
    }

    /// What it may do, for the state machine to judge a script's calls by: see
    /// [`RUN_AS`](crate::machine::operations::RUN_AS).
    pub(in crate::server) fn grant(&self) -> String {
        self.selectors.iter().map(Selector::grant).collect::<Vec<_>>().join(" ")
    }

    /// `on` or `off`, and whether it needs a password.
    pub(in crate::server) fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        flags.extend(self.needs_no_password.then_some("nopass"));
        flags
    }

    pub(in crate::server) fn passwords(&self) -> Vec<String> {
        self.passwords.iter().map(|hash| hexadecimal(hash)).collect()
    }

    /// The first one holds the user's own rules.
    pub(in crate::server) fn selectors(&self) -> &[Selector] {
        &self.selectors
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.flags().join(" "))?;
        for password in self.passwords() {
            write!(f, " #{password}")?;
        }
        for (at, selector) in self.selectors.iter().enumerate() {
            if at == 0 { write!(f, " {selector}")? } else { write!(f, " ({selector})")? }
        }
        Ok(())
    }
}

impl Selector {
    /// No command, no key.
    fn none() -> Self {
        Self { said: vec!["-@all".into()], commands: vec![false; COMMANDS.len()], ..Self::default() }
    }

    fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        if rule.contains(|c: char| c.is_whitespace() || c == '\0') {
            return Err(SYNTAX_ERROR);
        }
        match rule {
            "allkeys" => return self.add_keys("~*"),
            "resetkeys" => self.keys.clear(),
            "allchannels" => return self.channels.add("*"),
            "resetchannels" => self.channels.clear(),
            "allcommands" => return self.allow("@all", true),
            "nocommands" => return self.allow("@all", false),
            _ => {
                return match rule.split_at_checked(1) {
                    Some(("+", what)) => self.allow(what, true),
                    Some(("-", what)) => self.allow(what, false),
                    Some(("~" | "%", _)) => self.add_keys(rule),
                    Some(("&", pattern)) => self.channels.add(pattern),
                    _ => Err(SYNTAX_ERROR),
                };
            }
        }
        Ok(())
    }

    fn add_keys(&mut self, rule: &str) -> Result<(), &'static str> {
        let (access, pattern) = rule.split_once('~').ok_or(SYNTAX_ERROR)?;
        let (read, write) = match access.to_ascii_uppercase().as_str() {
            "" | "%RW" | "%WR" => (true, true),
            "%R" => (true, false),
            "%W" => (false, true),
            _ => return Err(SYNTAX_ERROR),
        };
        let added = KeyPattern { pattern: pattern.into(), read, write };
        let all = KeyPattern { pattern: "*".into(), read: true, write: true };
        if added == all {
            self.keys = vec![all];
        } else if self.keys.contains(&all) {
            return Err(
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
                        effect. Try 'resetkeys' to start with an empty list of patterns",
            );
        } else if !self.keys.contains(&added) {
            self.keys.push(added);
        }
        Ok(())
    }

    /// Allows or denies `@category`, `command` or `command|subcommand`.
    fn allow(&mut self, what: &str, is_allowed: bool) -> Result<(), &'static str> {
        let what = what.to_ascii_lowercase();
        if let Some(category) = what.strip_prefix('@') {
            let is_in = categories::member(category).ok_or(UNKNOWN)?;
            for (index, row) in COMMANDS.iter().enumerate() {
                let parts: Vec<_> = row.parts().collect();
                let is_part_in = |(name, part): &&(String, Command)| is_in(name, part);
                if parts.is_empty() && is_in(row.name, row)
                    || !parts.is_empty() && parts.iter().all(|part| is_part_in(&part))
                {
                    self.commands[index] = is_allowed;
                    self.subcommands.retain(|(of, _), _| *of != index);
                    continue;
                }
                for (name, _) in parts.iter().filter(is_part_in) {
                    let subcommand = name.split('|').nth(1).unwrap_or_default();
                    self.subcommands.insert((index, subcommand.to_owned()), is_allowed);
                }
            }
            if category == "all" {
                self.said.clear();
            }
        } else if let Some((name, subcommand)) = what.split_once('|') {
            let index = find(name.as_bytes()).filter(|_| !subcommand.is_empty()).ok_or(UNKNOWN)?;
            self.subcommands.insert((index, subcommand.into()), is_allowed);
        } else {
            let index = find(what.as_bytes()).ok_or(UNKNOWN)?;
            self.commands[index] = is_allowed;
            self.subcommands.retain(|(of, _), _| *of != index);
            self.said.retain(|said| !said[1..].starts_with(&format!("{what}|")));
        }
        self.said.retain(|said| said[1..] != what);
        self.said.push(format!("{}{what}", if is_allowed { '+' } else { '-' }));
        Ok(())
    }

    fn denies(&self, index: usize, row: &Row, args: Args<'_>) -> Option<Denied> {
        let subcommand = String::from_utf8_lossy(args.get(1)).to_ascii_lowercase();
        let for_subcommand = self.subcommands.get(&(index, subcommand.clone()));
        if !for_subcommand.unwrap_or(&self.commands[index]) {
            let is_named = for_subcommand.is_some() || self.subcommands.keys().any(|(of, _)| *of == index);
            let name = if is_named || row.parts().next().is_some() {
                format!("{}|{subcommand}", row.name)
            } else {
                row.name.into()
            };
            return Some(Denied::Command(name));
        }
        if row.flags.has(Flags::PUBSUB) {
            return self.channels.denied(row.name, args).map(|channel| Denied::Channel(channel.to_vec()));
        }
        if row.reads_by_pattern(args.from(2)) && !self.keys.iter().any(|key| key.pattern == "*" && key.read) {
            return Some(Denied::Key(b"*".to_vec()));
        }
        let part = row.part(args);
        let key = part.keys.of(args).find(|key| !self.covers(key, &part, args))?;
        Some(Denied::Key(key.to_vec()))
    }

    /// Whoever writes may see what was there, but for some commands.
    fn covers(&self, key: &[u8], command: &Command, args: Args<'_>) -> bool {
        let writes = command.flags.has(Flags::WRITE);
        let tells = command.name == "set" && args.from(3).any(|option| is(option, "GET"));
        let reads = !writes || tells || !TELL_NOTHING.contains(&command.name);
        self.keys.iter().any(|pattern| {
            (pattern.read || !reads) && (pattern.write || !writes) && matches(pattern.pattern.as_bytes(), key)
        })
    }

    /// A script's rights name whole commands: it gets those of which all subcommands are allowed, `HELP` aside.
    fn grants(&self, index: usize) -> bool {
        let (whole, known) = (self.commands[index], COMMANDS[index].subcommands);
        let ruled = self.subcommands.range((index, String::new())..(index + 1, String::new()));
        let is_ruled = |name: &str| ruled.clone().any(|((_, ruled), _)| ruled == name);
        ruled.clone().all(|((_, name), is_allowed)| *is_allowed || name == "help")
            && (whole || !known.is_empty() && known.iter().all(|subcommand| is_ruled(subcommand.name)))
    }

    /// Whether most commands are allowed, the others, and the keys.
    fn grant(&self) -> String {
        let granted: Vec<bool> = (0..COMMANDS.len()).map(|index| self.grants(index)).collect();
        let most = granted.iter().filter(|allowed| **allowed).count() > granted.len() / 2;
        let others = COMMANDS.iter().zip(&granted).filter(|(_, allowed)| **allowed != most);
        let mut words = vec![if most { "+" } else { "-" }.to_owned()];
        words.extend(others.map(|(row, _)| row.name.to_owned()));
        // Scripts may look at all that they write.
        words.extend(self.keys.iter().filter(|pattern| pattern.read).map(KeyPattern::to_string));
        words.extend(self.channels.rules());
        words.join(" ")
    }

    pub(in crate::server) fn commands(&self) -> String {
        self.said.join(" ")
    }

    pub(in crate::server) fn keys(&self) -> String {
        self.keys.iter().map(KeyPattern::to_string).collect::<Vec<_>>().join(" ")
    }

    pub(in crate::server) fn channels(&self) -> String {
        self.channels.rules().collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let channels = self.channels();
        let reset = if channels == "&*" { "" } else { "resetchannels" };
        let parts = [self.keys(), reset.into(), channels, self.commands()];
        f.write_str(&parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" "))
    }
}

/// Rules, with what is in parentheses in one piece.
pub(in crate::server) fn with_whole_parentheses<'a>(rules: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut whole: Vec<String> = Vec::new();
    for rule in rules {
        match whole.last_mut() {
            Some(open) if open.starts_with('(') && !open.ends_with(')') => {
                open.push(' ');
                open.push_str(rule);
            }
            _ => whole.push(rule.into()),
        }
    }
    whole
}

#[cfg(test)]
mod tests;
