//! A selector: a set of commands, and the keys and channels on which they may run.

use std::{collections::BTreeSet, fmt};

use kvstore_engine::{
    Command, Flags,
    acl::{self, Denied, Patterns, Permission, is_callable_from_scripts},
};

use super::{categories, unsupported};
use crate::{
    resp::{Args, is},
    services::catalog::{Catalog, CommandSpec},
};

pub(crate) const SYNTAX_ERROR: &str = "Syntax error";
pub(crate) const UNKNOWN_NAME: &str = "Unknown command or category name in ACL";
const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does \
    not have any effect. Try 'resetkeys' to start with an empty list of patterns";
const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid \
    and does not have any effect. Try 'resetchannels' to start with an empty list of channels";

/// A user's root permissions, or one parenthesized selector in its rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    catalog: &'static Catalog,
    /// The command rules in order, without those that a later rule has replaced.
    command_rules: Vec<String>,
    /// Whether each entry of `catalog` is allowed.
    commands: Vec<bool>,
    /// Subcommands and first arguments, in lower case, that are denied although their command is allowed, or
    /// the reverse.
    exceptions: BTreeSet<(usize, String)>,
    patterns: Patterns<String>,
}

impl Selector {
    /// Allows nothing.
    pub(crate) fn new(catalog: &'static Catalog) -> Self {
        Self {
            catalog,
            command_rules: vec!["-@all".into()],
            commands: vec![false; catalog.len()],
            exceptions: BTreeSet::new(),
            patterns: Patterns::default(),
        }
    }

    /// Applies a rule of `ACL SETUSER`.
    pub(crate) fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        if rule.contains(|c: char| c.is_whitespace() || c == '\0') {
            return Err(SYNTAX_ERROR);
        }
        let lower = rule.to_ascii_lowercase();
        match &*lower {
            "allkeys" => self.add_keys("~*")?,
            "resetkeys" => self.patterns.keys.clear(),
            "allchannels" => self.add_channels("*")?,
            "resetchannels" => self.patterns.channels.clear(),
            "alldbs" => {}
            _ if lower == "resetdbs" || lower.starts_with("db=") => {
                return Err(
                    "A user cannot be restricted to databases; restrict its keys with patterns instead",
                );
            }
            "allcommands" => self.set_commands("@all", true),
            "nocommands" => self.set_commands("@all", false),
            _ => match lower.split_at_checked(1) {
                Some((sign @ ("+" | "-"), target)) => {
                    validate(self.catalog, target, sign == "+")?;
                    self.set_commands(target, sign == "+");
                }
                Some(("~" | "%", _)) => self.add_keys(rule)?,
                Some(("&", _)) => self.add_channels(&rule[1..])?,
                _ => return Err(SYNTAX_ERROR),
            },
        }
        Ok(())
    }

    /// Applies a stored rule. Version 0.2.0 accepted any word after `|` and enforced it, as in `-select|1`.
    /// Dropping such a rule would widen the user's permissions, so it stays in force; the caller should only
    /// log the error.
    pub(crate) fn apply_stored(&mut self, rule: &str) -> Result<(), &'static str> {
        let result = self.apply(rule);
        if result.is_err()
            && let Some((sign @ ("+" | "-"), target)) = rule.split_at_checked(1)
            && target.contains('|')
        {
            self.set_commands(target, sign == "+");
        }
        result
    }

    fn add_keys(&mut self, rule: &str) -> Result<(), &'static str> {
        let (prefix, pattern) = rule.split_once('~').ok_or(SYNTAX_ERROR)?;
        let mut permission = match &*prefix.to_ascii_uppercase() {
            "" | "%RW" | "%WR" => Permission::READ_WRITE,
            "%R" => Permission::READ,
            "%W" => Permission::WRITE,
            _ => return Err(SYNTAX_ERROR),
        };
        if self.patterns.allows_all_keys(Permission::READ_WRITE) && rule != "~*" {
            return Err(AFTER_ALL_KEYS);
        }
        let keys = &mut self.patterns.keys;
        if let Some((_, granted)) = keys.iter_mut().find(|(known, _)| known == pattern) {
            permission.read |= granted.read;
            permission.write |= granted.write;
            *granted = permission;
        } else {
            keys.push((pattern.into(), permission));
        }
        if pattern == "*" && permission == Permission::READ_WRITE {
            keys.retain(|(pattern, _)| pattern == "*");
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &str) -> Result<(), &'static str> {
        if pattern == "*" {
            self.patterns.channels = vec!["*".into()];
        } else if self.patterns.allows_all_channels() {
            return Err(AFTER_ALL_CHANNELS);
        } else if !self.patterns.channels.iter().any(|known| known == pattern) {
            self.patterns.channels.push(pattern.into());
        }
        Ok(())
    }

    /// Allows or denies `@category`, `command` or `command|argument`.
    fn set_commands(&mut self, target: &str, is_allowed: bool) {
        if let Some(category) = target.strip_prefix('@') {
            self.set_category(category, is_allowed);
        } else if let Some((name, argument)) = target.split_once('|') {
            if let Some(spec) = self.catalog.find(name.as_bytes()) {
                self.set_first_argument(spec.index, argument, is_allowed);
            }
        } else {
            if let Some(spec) = self.catalog.find(target.as_bytes()) {
                self.set_command(spec.index, is_allowed);
            }
            self.command_rules.retain(|rule| rule[1..].split('|').next() != Some(target));
        }
        self.command_rules.retain(|rule| rule[1..] != *target && target != "@all");
        self.command_rules.push(format!("{}{target}", if is_allowed { '+' } else { '-' }));
    }

    fn set_category(&mut self, category: &str, is_allowed: bool) {
        let Some(is_member) = categories::member(category) else { return };
        for (index, spec) in self.catalog.iter().enumerate() {
            let (members, others): (Vec<_>, Vec<_>) =
                spec.parts().partition(|(name, subcommand)| is_member(name, subcommand));
            if others.is_empty() && (!members.is_empty() || is_member(spec.name, spec)) {
                self.set_command(index, is_allowed);
                continue;
            }
            for (_, subcommand) in members {
                self.set_first_argument(index, subcommand.name, is_allowed);
            }
        }
    }

    fn set_command(&mut self, index: usize, is_allowed: bool) {
        self.commands[index] = is_allowed;
        self.exceptions.retain(|(command, _)| *command != index);
    }

    fn set_first_argument(&mut self, index: usize, argument: &str, is_allowed: bool) {
        if self.commands[index] == is_allowed {
            self.exceptions.remove(&(index, argument.to_owned()));
        } else {
            self.exceptions.insert((index, argument.to_owned()));
        }
    }

    fn exceptions_of(&self, index: usize) -> impl Iterator<Item = &str> {
        let range = (index, String::new())..(index + 1, String::new());
        self.exceptions.range(range).map(|(_, argument)| argument.as_str())
    }

    /// Whether the command is allowed with this first argument, regardless of keys and channels.
    pub(crate) fn allows(&self, index: usize, first_argument: &[u8]) -> bool {
        self.commands[index] ^ self.exceptions_of(index).any(|exception| is(first_argument, exception))
    }

    pub(crate) fn check(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denied> {
        if !self.allows(spec.index, args.get(1)) {
            return Err(Denied::Command);
        }
        if exports_keys(spec, args) && !self.patterns.allows_all_keys(Permission::READ) {
            return Err(Denied::AllKeys);
        }
        let command = spec.resolved(args);
        let call = acl::call(&command, args);
        self.patterns.check(&call).and_then(|()| self.patterns.check_change_streams(&call))
    }

    /// Whether it allows everything that `other` does. Patterns are compared as text, so it may err toward false.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        let has_key = |(pattern, required): &(String, Permission)| {
            let mut matching = self.patterns.keys.iter().filter(|(own, _)| own == "*" || own == pattern);
            matching.any(|(_, granted)| granted.includes(*required))
        };
        let has_argument = |(index, argument): &(usize, String)| {
            self.allows(*index, argument.as_bytes()) || !other.allows(*index, argument.as_bytes())
        };
        self.commands.iter().zip(&other.commands).all(|(own, other)| own >= other)
            && self.exceptions.iter().chain(&other.exceptions).all(has_argument)
            && other.patterns.keys.iter().all(has_key)
            && other.patterns.channels.iter().all(|name| self.patterns.allows_channel(name.as_bytes(), true))
    }

    /// Whether it allows all commands on all keys.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.exceptions.is_empty()
            && self.commands.iter().all(|is_allowed| *is_allowed)
            && self.patterns.allows_all_keys(Permission::READ_WRITE)
    }

    /// Whether it allows any command or subcommand that has one of these flags, other than the command `except`.
    pub(crate) fn allows_any(&self, flags: Flags, except: &str) -> bool {
        self.catalog.iter().enumerate().filter(|(_, spec)| spec.name != except).any(|(index, spec)| {
            let allows =
                |(_, part): (_, Command)| part.flags.has(flags) && self.allows(index, part.name.as_bytes());
            if spec.subcommands.is_empty() {
                spec.flags.has(flags) && (self.commands[index] || self.exceptions_of(index).next().is_some())
            } else {
                spec.parts().any(allows)
            }
        })
    }

    pub(crate) const fn patterns(&self) -> &Patterns<String> {
        &self.patterns
    }

    /// Encodes this selector for a grant: the permissions that are sent with each of the user's scripts.
    pub(crate) fn grant(&self) -> String {
        let mut words = grant_commands(self.catalog, |index| self.commands[index]);
        let exceptions =
            self.exceptions.iter().filter(|(index, _)| is_callable_from_scripts(self.catalog[*index].name));
        words.extend(exceptions.map(|(index, argument)| format!("{}|{argument}", self.catalog[*index].name)));
        words.extend(self.patterns.keys.iter().map(key_rule));
        words.extend(self.channel_rules());
        words.join(" ")
    }

    /// Like `grant`, for cluster versions 2 and 3, which cannot express subcommands or write-only keys. It
    /// errs on the side of denying: a command is allowed only if all its subcommands are, and write-only
    /// patterns are left out.
    pub(crate) fn legacy_grant(&self) -> String {
        let mut words = grant_commands(self.catalog, |index| match self.catalog[index].subcommands {
            [] => self.commands[index] && self.exceptions_of(index).next().is_none(),
            subcommands => {
                subcommands.iter().all(|subcommand| self.allows(index, subcommand.name.as_bytes()))
            }
        });
        words.extend(self.patterns.keys.iter().filter(|(_, permission)| permission.read).map(key_rule));
        words.extend(self.channel_rules());
        words.join(" ")
    }

    pub(crate) fn commands(&self) -> String {
        self.command_rules.join(" ")
    }

    pub(crate) fn keys(&self) -> String {
        self.patterns.keys.iter().map(key_rule).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn channels(&self) -> String {
        self.channel_rules().collect::<Vec<_>>().join(" ")
    }

    fn channel_rules(&self) -> impl Iterator<Item = String> {
        self.patterns.channels.iter().map(|pattern| format!("&{pattern}"))
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reset = if self.patterns.allows_all_channels() { "" } else { "resetchannels" };
        let parts = [self.keys(), reset.into(), self.channels(), self.commands()];
        f.write_str(&parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" "))
    }
}

/// Whether this is one of our commands whose reply has keys or values that its arguments do not name.
fn exports_keys(spec: &CommandSpec, args: Args<'_>) -> bool {
    match spec.name {
        "kv.backup" | "kv.skip" | "kv.slots" => true,
        "kv.member" => is(args.get(1), "diff"),
        _ => false,
    }
}

/// Rejects a command rule whose target does not exist: a mistyped deny rule would deny nothing.
fn validate(catalog: &Catalog, target: &str, is_allowed: bool) -> Result<(), &'static str> {
    let exists = match (target.strip_prefix('@'), target.rsplit_once('|')) {
        (Some(category), _) => {
            categories::member(category).is_some() || unsupported::CATEGORIES.contains(&category)
        }
        // As in Redis, a command without subcommands can be allowed for one first argument (`+select|0`), but
        // not denied for one.
        (None, Some((command, argument))) if is_allowed && is_known(catalog, command) => {
            if command.contains('|') {
                return Err("Allowing first-arg of a subcommand is not supported");
            }
            if argument.is_empty() {
                return Err(SYNTAX_ERROR);
            }
            is_known(catalog, target) || !has_subcommands(catalog, command)
        }
        (None, _) => is_known(catalog, target),
    };
    if exists { Ok(()) } else { Err(UNKNOWN_NAME) }
}

/// Whether this is the name of a command or the full name of a subcommand, here or in Redis.
fn is_known(catalog: &Catalog, name: &str) -> bool {
    let is_listed = match name.split_once('|') {
        Some((command, _)) => {
            catalog.find(command.as_bytes()).is_some_and(|spec| spec.parts().any(|(known, _)| known == name))
        }
        None => catalog.find(name.as_bytes()).is_some(),
    };
    is_listed || unsupported::contains(name)
}

fn has_subcommands(catalog: &Catalog, command: &str) -> bool {
    catalog.find(command.as_bytes()).is_some_and(|spec| !spec.subcommands.is_empty())
        || unsupported::has_subcommands(command)
}

fn key_rule((pattern, permission): &(String, Permission)) -> String {
    let prefix = match *permission {
        Permission::READ => "%R",
        Permission::WRITE => "%W",
        _ => "",
    };
    format!("{prefix}~{pattern}")
}

/// Returns `+` (allow by default) followed by the denied commands, or `-` (deny by default) followed by the
/// allowed ones. The shorter list is used, because it is sent with every script. Commands that scripts cannot
/// call are left out.
fn grant_commands(catalog: &Catalog, is_allowed: impl Fn(usize) -> bool) -> Vec<String> {
    let callable = catalog.iter().enumerate().filter(|(_, spec)| is_callable_from_scripts(spec.name));
    let (allowed, denied): (Vec<_>, Vec<_>) = callable.partition(|(index, _)| is_allowed(*index));
    let (default, others) = if denied.len() < allowed.len() { ("+", denied) } else { ("-", allowed) };
    [default].into_iter().chain(others.iter().map(|(_, spec)| spec.name)).map(str::to_owned).collect()
}
