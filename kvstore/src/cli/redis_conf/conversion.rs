//! Translates Redis' directives into settings, commands, and a list of what does not carry over.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow, bail};
use clap::Command;

use super::{
    directives,
    parse::{Directive, Source},
    users,
};
use crate::{
    net::{Secret, is_loopback},
    services::acl::DEFAULT_USER,
    settings::{Effect, Setting},
};

/// Directives that add to their earlier occurrences instead of replacing them.
const CUMULATIVE: [&str; 4] = ["client-output-buffer-limit", "loadmodule", "rename-command", "user"];

/// The equivalent of a Redis configuration.
#[derive(Debug, Default)]
pub(super) struct Conversion {
    /// The configuration file's settings.
    pub(super) settings: BTreeMap<&'static str, toml::Value>,
    pub(super) password: Option<Secret>,
    /// Commands for the settings and users that the cluster stores.
    pub(super) commands: Vec<Vec<String>>,
    /// What does not carry over, and what to do instead.
    pub(super) losses: Vec<String>,
    /// The names of the directives that are not needed.
    pub(super) omitted: BTreeSet<String>,
}

impl Conversion {
    /// `serve` is the definition of `kvstore serve`, which is used to validate the values.
    pub(super) fn new(source: &Source, serve: &Command) -> Result<Self> {
        if let Some(sentinel) = source.last("sentinel") {
            bail!(
                "{}: this is a Sentinel's configuration. Every node acts as a Sentinel (see --sentinel), so \
                 convert the primary's redis.conf instead",
                sentinel.place
            );
        }
        if let Some(password) = source.last("requirepass")
            && (password.args.len() > 1 || password.value().contains(['\r', '\n']))
        {
            bail!("{}: expected one password without line breaks; quote it if it has spaces", password.place);
        }
        let mut conversion = Self::default();
        conversion.add_listeners(source)?;
        for directive in &source.directives {
            let is_last = source.last(&directive.name).is_some_and(|last| std::ptr::eq(last, directive));
            if (is_last || CUMULATIVE.contains(&&*directive.name))
                && let Err(advice) = conversion.add(directive, source, serve)
            {
                conversion.record_loss(directive, &advice);
            }
        }
        conversion.add_users(source)?;
        conversion.add_protection(source)?;
        Ok(conversion)
    }

    fn set(&mut self, name: &'static str, value: impl Into<toml::Value>) {
        self.settings.insert(name, value.into());
    }

    /// Records that a directive does not carry over. Its value is not shown, because it may be secret.
    fn record_loss(&mut self, directive: &Directive, advice: &str) {
        let Directive { place, name, args } = directive;
        let subject = args.first().filter(|_| CUMULATIVE.contains(&&**name));
        let subject = subject.map_or_default(|first| format!(" {first}"));
        self.losses.push(format!("{place}: {name}{subject}: {advice}"));
    }

    fn add_listeners(&mut self, source: &Source) -> Result<()> {
        let port = |name, default: u16| match source.last(name) {
            None => Ok(default),
            Some(port) => match port.value().parse() {
                Ok(port) => Ok(port),
                Err(_) => bail!("{}: '{name}' must be a number from 0 to 65535", port.place),
            },
        };
        let plain = port("port", 6379)?;
        let tls = port("tls-port", 0)?;
        let host = source.last("bind").map_or_else(|| "0.0.0.0".into(), |bind| self.choose_host(bind));
        match (plain, tls) {
            // Redis listens only on a Unix socket.
            (0, 0) => self.set("resp", "127.0.0.1:6379"),
            (0, _) => self.set("resp", "off"),
            _ => self.set("resp", format!("{host}:{plain}")),
        }
        if tls != 0 {
            self.set("tls-resp", format!("{host}:{tls}"));
            self.set("tls-client-auth", yes_or_no(source, "tls-auth-clients")?.unwrap_or(true));
        }
        if yes_or_no(source, "tls-replication")? == Some(true)
            || yes_or_no(source, "tls-cluster")? == Some(true)
        {
            self.set("tls-peers", "require");
            // A replica of Redis also needs the password, but a node needs only its certificate.
            self.set("tls-peer-name", "kvstore-node");
        }
        if yes_or_no(source, "cluster-enabled")? == Some(true) {
            self.set("cluster-mode", "yes");
        }
        Ok(())
    }

    /// Opens the node to the network only if Redis was open, and uses certificates only where Redis did.
    fn add_protection(&mut self, source: &Source) -> Result<()> {
        let is_protected = yes_or_no(source, "protected-mode")?.unwrap_or(true);
        // Until `setup.redis` has run, the default user has all permissions.
        let is_restricted = self.commands.iter().any(|it| it.get(2).is_some_and(|name| name == DEFAULT_USER));
        match self.password {
            Some(_) => {}
            None if is_protected || is_restricted => self.set("protected-mode", true),
            None => self.set("allow-unauthenticated-access", true),
        }
        if self.settings.contains_key("tls-peers") {
            return Ok(());
        }
        if self.settings.contains_key("tls-resp") {
            self.set("tls-peers", "off");
        } else {
            self.settings.retain(|name, _| !name.starts_with("tls-"));
        }
        Ok(())
    }

    /// Picks one of the `bind` addresses, since a listener has only one. Prefers the first non-loopback
    /// address.
    fn choose_host(&mut self, bind: &Directive) -> String {
        let hosts =
            bind.args.iter().flat_map(|arg| arg.split(' ')).map(|host| match host.trim_start_matches('-') {
                "*" => "0.0.0.0".to_owned(),
                "::*" => "[::]".to_owned(),
                host if host.contains(':') => format!("[{host}]"),
                host => host.to_owned(),
            });
        let mut hosts: Vec<String> = hosts.filter(|host| !host.is_empty()).collect();
        hosts.sort_by_key(|host| is_loopback(&format!("{host}:1")));
        let Some((host, others)) = hosts.split_first() else { return "127.0.0.1".into() };
        if !others.is_empty() {
            self.record_loss(
                bind,
                &format!(
                    "a node listens on only one address; using {host} and dropping {}",
                    others.join(", ")
                ),
            );
        }
        host.clone()
    }

    /// Converts one directive. The error says why it does not carry over.
    fn add(&mut self, directive: &Directive, source: &Source, serve: &Command) -> Result<(), String> {
        let name = &*directive.name;
        let value = directive.value();
        let path = || source.resolve(&value).display().to_string();
        match (name, &*value.to_ascii_lowercase()) {
            ("tls-auth-clients", "optional") => return Err("client certificates are not requested".into()),
            // See `add_listeners`, `add_users` and `add_protection`.
            (
                "bind" | "port" | "tls-port" | "tls-auth-clients" | "tls-replication" | "tls-cluster"
                | "cluster-enabled" | "protected-mode" | "user" | "aclfile" | "acl-pubsub-default"
                | "rename-command",
                _,
            )
            | ("requirepass" | "tls-cert-file" | "tls-key-file" | "tls-ca-cert-file", "") => {}
            ("requirepass", _) => self.password = Some(Secret(value)),
            ("tls-cert-file", _) => self.set("tls-cert", path()),
            ("tls-key-file", _) => self.set("tls-key", path()),
            ("tls-ca-cert-file", _) => self.set("tls-ca", path()),
            ("loglevel", "debug" | "verbose") => self.set("log", "debug"),
            ("loglevel", "notice") => self.set("log", "info"),
            ("loglevel", "warning") => self.set("log", "warn"),
            ("loglevel", "nothing") => self.set("log", "off"),
            ("log-format", "json") => self.set("log-format", "json"),
            // Redis' default threshold of 10 ms would log ordinary replicated writes.
            ("slowlog-log-slower-than", "10000") | ("log-format", "legacy") => {
                self.omitted.insert(name.into());
            }
            _ => match directives::omit(name, &value) {
                Some(outcome) => outcome.map(|()| _ = self.omitted.insert(name.into()))?,
                None => self.add_setting(name, &value, serve)?,
            },
        }
        Ok(())
    }

    /// Converts a directive that is also a `CONFIG` setting.
    fn add_setting(&mut self, name: &str, value: &str, serve: &Command) -> Result<(), String> {
        let setting = Setting::find(name.as_bytes()).ok_or("kvstore has no equivalent")?;
        let checked = if matches!(setting.effect, Effect::None) { None } else { setting.check(value)? };
        let Some(canonical) = checked.filter(|canonical| canonical != setting.default) else {
            self.omitted.insert(name.into());
            return Ok(());
        };
        let accepts = |flag: &&str| {
            serve.clone().try_get_matches_from(["serve", "--id=1", &format!("--{flag}={canonical}")]).is_ok()
        };
        match (setting.flag.filter(accepts), canonical.parse::<i64>()) {
            (Some(flag), Ok(number)) => self.set(flag, number),
            (Some(flag), Err(_)) => self.set(flag, canonical),
            (None, _) => self.commands.push(["CONFIG", "SET", setting.name, value].map(String::from).into()),
        }
        Ok(())
    }

    /// The rules that deny the commands that `rename-command` has disabled or renamed.
    fn denials(&mut self, source: &Source) -> Result<Vec<String>> {
        let mut denials = Vec::new();
        for directive in source.directives.iter().filter(|it| it.name == "rename-command") {
            let place = &directive.place;
            let [command, new_name] = &directive.args[..] else {
                bail!("{place}: 'rename-command' needs a command and its new name");
            };
            if command.eq_ignore_ascii_case(new_name) {
                continue;
            }
            let denial =
                users::denial(command).map_err(|why| anyhow!("{place}: rename-command {command}: {why}"))?;
            let Some(denial) = denial else {
                self.omitted.insert(directive.name.clone());
                continue;
            };
            let renamed = if new_name.is_empty() { "" } else { "the new name does not exist, and " };
            self.record_loss(
                directive,
                &format!("{renamed}setup.redis gives all users '{denial}'; give it to later users too"),
            );
            denials.push(denial);
        }
        Ok(denials)
    }

    fn add_users(&mut self, source: &Source) -> Result<()> {
        let denials = self.denials(source)?;
        let has_all_channels = source
            .last("acl-pubsub-default")
            .is_some_and(|it| it.value().eq_ignore_ascii_case("allchannels"));
        let mut definitions: Vec<_> = source.directives.iter().filter(|it| it.name == "user").collect();
        // The default user comes last, because its new rules may not allow the remaining commands.
        definitions.sort_by_key(|user| user.args.first().is_some_and(|name| name == DEFAULT_USER));
        let mut has_default = false;
        for directive in definitions {
            let Some((name, rules)) = directive.args.split_first() else { continue };
            has_default = name == DEFAULT_USER;
            let password = self.password.as_ref().filter(|_| has_default).map(|password| &*password.0);
            let (user, mut losses) = users::convert(rules, has_all_channels, &denials, password);
            if password
                .is_some_and(|it| user.is_enabled() && user.has_any_password() && !user.has_password(it))
            {
                losses.push("it also accepts requirepass, which is the nodes' password".into());
            }
            let rules = if has_default { users::rules_of_default(user) } else { users::rules(&user) };
            losses.iter().for_each(|loss| self.record_loss(directive, loss));
            self.commands.push(["ACL", "SETUSER", name].map(String::from).into_iter().chain(rules).collect());
        }
        if !has_default && !denials.is_empty() {
            let command = ["ACL", "SETUSER", DEFAULT_USER].map(String::from);
            self.commands.push(command.into_iter().chain(denials).collect());
        }
        Ok(())
    }
}

/// The value of a directive that takes `yes` or `no`, if it is given.
fn yes_or_no(source: &Source, name: &str) -> Result<Option<bool>> {
    let Some(directive) = source.last(name) else { return Ok(None) };
    match &*directive.value().to_ascii_lowercase() {
        "yes" => Ok(Some(true)),
        "no" => Ok(Some(false)),
        "optional" if name == "tls-auth-clients" => Ok(Some(false)),
        _ => bail!("{}: '{name}' must be yes or no", directive.place),
    }
}
