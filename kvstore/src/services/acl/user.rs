//! A user, defined by Redis' ACL rules: `on >secret ~app:* +@read -keys`.

use std::fmt;

use kvstore_engine::{Flags, acl::Denied};

use super::{
    password::{self, Hash},
    selector::{SYNTAX_ERROR, Selector},
};
use crate::{
    resp::{Args, is, number::hexadecimal},
    services::catalog::{Catalog, CommandSpec},
};

/// The user of connections that have not authenticated, provided that it needs no password.
pub(crate) const DEFAULT_USER: &str = "default";

pub(super) const INVALID_HASH: &str =
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";

/// Credentials and permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct User {
    catalog: &'static Catalog,
    /// Distinguishes this user from a deleted one of the same name: a polling node may miss the deletion. It
    /// is 0 for users created before cluster version 4.
    id: u64,
    is_enabled: bool,
    is_nopass: bool,
    passwords: Vec<Hash>,
    root: Selector,
    /// A command is allowed if `root` or any of these allows it.
    selectors: Vec<Selector>,
}

impl User {
    /// A disabled user that is allowed nothing.
    pub(crate) fn new(catalog: &'static Catalog, id: u64) -> Self {
        let root = Selector::new(catalog);
        Self {
            catalog,
            id,
            is_enabled: false,
            is_nopass: false,
            passwords: Vec::new(),
            root,
            selectors: Vec::new(),
        }
    }

    /// The initial `default` user: it has all permissions, and this password if there is one.
    pub(crate) fn initial(catalog: &'static Catalog, password: Option<&str>) -> Self {
        let mut user = Self::from_stored(catalog, DEFAULT_USER, "on nopass ~* &* +@all");
        if let Some(password) = password {
            user.add_password(password::hash(password.as_bytes()));
        }
        user
    }

    /// Parses what [`to_stored`](Self::to_stored) of any release wrote. It never fails: an invalid rule is
    /// logged.
    pub(crate) fn from_stored(catalog: &'static Catalog, name: &str, text: &str) -> Self {
        let mut user = Self::new(catalog, 0);
        // A pattern may end with `)`, but only a selector starts with `(`.
        let mut sections = text.split(" (");
        let warn = |rule: &str, result: Result<(), &str>| {
            if let Err(reason) = result {
                tracing::warn!(
                    user = name,
                    rule,
                    reason,
                    "ACL SETUSER would reject a stored rule; review it"
                );
            }
        };
        for rule in sections.next().unwrap_or_default().split_ascii_whitespace() {
            match rule.strip_prefix("id=") {
                Some(id) => user.id = id.parse().unwrap_or_default(),
                None if rule.starts_with(['+', '-']) => warn(rule, user.root.apply_stored(rule)),
                None => warn(rule, user.apply(rule)),
            }
        }
        for section in sections {
            let mut selector = Selector::new(catalog);
            for rule in section.strip_suffix(')').unwrap_or(section).split_ascii_whitespace() {
                warn(rule, selector.apply_stored(rule));
            }
            user.selectors.push(selector);
        }
        user
    }

    /// The text that the state machine stores.
    pub(crate) fn to_stored(&self) -> String {
        if self.id == 0 { self.to_string() } else { format!("id={} {self}", self.id) }
    }

    /// Applies one rule of `ACL SETUSER`.
    pub(crate) fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        match &*rule.to_ascii_lowercase() {
            "on" => self.is_enabled = true,
            "off" => self.is_enabled = false,
            keyword @ ("nopass" | "resetpass") => {
                self.is_nopass = keyword == "nopass";
                self.passwords.clear();
            }
            // `RESTORE` always validates its payload.
            "" | "sanitize-payload" | "skip-sanitize-payload" => {}
            "clearselectors" => self.selectors.clear(),
            "reset" => *self = Self::new(self.catalog, self.id),
            _ => match rule.split_at_checked(1) {
                Some((">", password)) => self.add_password(password::hash(password.as_bytes())),
                Some(("#", hash)) => self.add_password(password::parse(hash).ok_or(INVALID_HASH)?),
                Some(("<", password)) => self.remove_password(password::hash(password.as_bytes()))?,
                Some(("!", hash)) => self.remove_password(password::parse(hash).ok_or(INVALID_HASH)?)?,
                Some(("(", rules)) => {
                    let mut selector = Selector::new(self.catalog);
                    for rule in rules.strip_suffix(')').ok_or(SYNTAX_ERROR)?.split_ascii_whitespace() {
                        selector.apply(rule)?;
                    }
                    self.selectors.push(selector);
                }
                _ => self.root.apply(rule)?,
            },
        }
        Ok(())
    }

    /// Applies these rules, which deny commands, to all of its selectors.
    pub(crate) fn restrict(&mut self, denials: &[String]) {
        for selector in [&mut self.root].into_iter().chain(&mut self.selectors) {
            denials.iter().for_each(|rule| _ = selector.apply(rule));
        }
    }

    pub(crate) fn add_plain_password(&mut self, password: &str) {
        self.add_password(password::hash(password.as_bytes()));
    }

    /// Makes this its only password.
    pub(crate) fn set_plain_password(&mut self, password: &str) {
        self.passwords.clear();
        self.add_plain_password(password);
    }

    /// Whether this is one of its passwords, even if it is disabled.
    pub(crate) fn has_password(&self, password: &str) -> bool {
        self.passwords.contains(&password::hash(password.as_bytes()))
    }

    pub(crate) fn has_passwords_of(&self, other: &Self) -> bool {
        other.passwords.iter().all(|hash| self.passwords.contains(hash))
    }

    pub(crate) const fn has_any_password(&self) -> bool {
        !self.passwords.is_empty()
    }

    fn add_password(&mut self, hash: Hash) {
        self.is_nopass = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: Hash) -> Result<(), &'static str> {
        let position = self.passwords.iter().position(|known| *known == hash);
        let position =
            position.ok_or("The password you are trying to remove from the user does not exist")?;
        self.passwords.remove(position);
        Ok(())
    }

    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    /// Whether a client can authenticate with this password.
    pub(crate) fn accepts(&self, password: &[u8]) -> bool {
        let hash = password::hash(password);
        // No short circuit, so that timing does not reveal which password matched.
        let matches =
            self.passwords.iter().fold(false, |found, known| found | password::are_equal(known, &hash));
        self.is_enabled && (self.is_nopass || matches)
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(crate) const fn is_nopass(&self) -> bool {
        self.is_nopass
    }

    /// Whether it certainly has all permissions of `other`.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        other.all_selectors().all(|other| self.all_selectors().any(|own| own.includes(other)))
    }

    /// Whether it is enabled and needs no password.
    pub(crate) const fn is_open(&self) -> bool {
        self.is_enabled && self.is_nopass
    }

    /// Whether it may run all commands on all keys, so that only channels need checking.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    pub(crate) fn has_all_channels(&self) -> bool {
        self.root.patterns().allows_all_channels()
    }

    /// Whether it may run any command that reads data, writes data or administers the cluster. `SENTINEL`
    /// does not count, because operators grant it to everyone so that clients can find the master.
    pub(crate) fn is_privileged(&self) -> bool {
        self.all_selectors()
            .any(|selector| selector.allows_any(Flags::READONLY | Flags::WRITE | Flags::ADMIN, "sentinel"))
    }

    pub(crate) fn may_subscribe(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| selector.patterns().allows_channel(name, is_pattern))
    }

    /// Whether it may run a command without arguments.
    pub(crate) fn may_run(&self, spec: &CommandSpec) -> bool {
        self.all_selectors().any(|selector| selector.allows(spec.index, b""))
    }

    pub(crate) fn may_run_subcommand(&self, command: &str, subcommand: &str) -> bool {
        let Some(spec) = self.catalog.find(command.as_bytes()) else { return false };
        self.all_selectors().any(|selector| selector.allows(spec.index, subcommand.as_bytes()))
    }

    pub(crate) fn check(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), Denied> {
        if spec.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        // Protected mode admits such a user, so it must not be able to change anything.
        if spec.name == "sentinel" && is(args.get(1), "FAILOVER") && self.is_nopass && !self.is_privileged() {
            return Err(Denied::Command);
        }
        let mut denied = Denied::Command;
        for selector in self.all_selectors() {
            match selector.check(spec, args) {
                Ok(()) => return Ok(()),
                Err(reason) => denied = denied.max(reason),
            }
        }
        Err(denied)
    }

    /// Its permissions for the state machine, which checks the calls of scripts.
    pub(crate) fn grant(&self, name: &str) -> String {
        format!("user={name} {}", self.all_selectors().map(Selector::grant).collect::<Vec<_>>().join(" "))
    }

    /// Like `grant`, for cluster versions before 4.
    pub(crate) fn legacy_grant(&self) -> String {
        self.all_selectors().map(Selector::legacy_grant).collect::<Vec<_>>().join(" ")
    }

    /// Its rules for commands, keys and channels.
    pub(crate) fn permissions(&self) -> String {
        let selectors = self.selectors.iter().map(|selector| format!("({selector})"));
        [self.root.to_string()].into_iter().chain(selectors).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_enabled { "on" } else { "off" }];
        flags.extend(self.is_nopass.then_some("nopass"));
        flags
    }

    pub(crate) fn password_hashes(&self) -> Vec<String> {
        self.passwords.iter().map(|hash| hexadecimal(hash)).collect()
    }

    pub(crate) const fn root(&self) -> &Selector {
        &self.root
    }

    pub(crate) fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        [&self.root].into_iter().chain(&self.selectors)
    }
}

/// The rules as `ACL LIST` shows them.
impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.flags().join(" "))?;
        for hash in self.password_hashes() {
            write!(f, " #{hash}")?;
        }
        write!(f, " {}", self.permissions())
    }
}

/// Joins the arguments that make up one selector, such as `(~a` and `+get)`, into one rule.
pub(crate) fn join_selectors<'a>(arguments: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut rules: Vec<String> = Vec::new();
    for argument in arguments {
        match rules.last_mut() {
            Some(open) if open.starts_with('(') && !open.ends_with(')') => {
                open.push(' ');
                open.push_str(argument);
            }
            _ => rules.push(argument.into()),
        }
    }
    rules
}
