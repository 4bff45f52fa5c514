//! Turns a `user` directive into the rules of `ACL SETUSER`.

use kvstore_engine::Flags;

use crate::{
    server::TABLE,
    services::acl::{User, join_selectors},
};

/// The rule that denies a command that `rename-command` has hidden; `None` if `kvstore` has no such command.
pub(super) fn denial(command: &str) -> Result<Option<String>, &'static str> {
    let command = command.to_ascii_lowercase();
    // These export all data, as `KV.BACKUP` does.
    let name = if matches!(&*command, "sync" | "psync") { "kv.backup" } else { &command };
    match TABLE.catalog.find(name.as_bytes()) {
        Some(spec) if spec.flags.has(Flags::NO_AUTH) => {
            Err("no ACL rule can deny this command; remove the directive")
        }
        found => Ok(found.map(|spec| format!("-{}", spec.name))),
    }
}

/// The equivalent of `rules`, with passwords hashed, and a description of each rule that was left out.
///
/// The result never allows more than `rules` do: if an unsupported rule might restrict the user, the
/// user is disabled. `denials` apply to each of its selectors. With a `password`, the user needs one.
pub(super) fn convert(
    rules: &[String],
    has_all_channels: bool,
    denials: &[String],
    password: Option<&str>,
) -> (User, Vec<String>) {
    let mut user = User::new(&TABLE.catalog, 0);
    let mut losses = Vec::new();
    let mut is_disabled = false;
    // `acl-pubsub-default` applies to a new user, to `reset`, and to each selector.
    let channels = if has_all_channels { "allchannels" } else { "resetchannels" };
    let _ = user.apply(channels);
    for rule in join_selectors(rules.iter().map(String::as_str)) {
        let applied = match rule.strip_prefix('(') {
            Some(selector) => user.apply(&format!("({channels} {selector}")),
            None if rule.eq_ignore_ascii_case("reset") => {
                user.apply(&rule).and_then(|()| user.apply(channels))
            }
            None => user.apply(&rule),
        };
        let Err(reason) = applied else { continue };
        if rule.starts_with(['+', '-']) {
            losses.push(format!("the rule '{rule}' is dropped: {reason}"));
            continue;
        }
        // Any other word may be a password, or a part of one.
        let is_safe_to_show = rule.starts_with(['(', '~', '%', '&']) || rule.starts_with("db=");
        let rule = if is_safe_to_show { format!("the rule '{rule}'") } else { "a rule".into() };
        losses.push(format!("the user is disabled, because {rule} is not supported: {reason}"));
        is_disabled = true;
    }
    user.restrict(denials);
    if let Some(password) = password.filter(|_| user.is_nopass()) {
        user.add_plain_password(password);
        losses.push(
            "'nopass' is replaced by requirepass: a node with a password serves no anonymous client".into(),
        );
    }
    if is_disabled {
        let _ = user.apply("off");
    }
    (user, losses)
}

/// The rules that make any user equal to `user`.
pub(super) fn rules(user: &User) -> Vec<String> {
    join_selectors(format!("reset {user}").split(' '))
}

/// Like [`rules`], for the default user. They leave it the nodes' password, or the lack of one.
pub(super) fn rules_of_default(mut user: User) -> Vec<String> {
    if user.is_nopass() {
        let _ = user.apply("resetpass");
    } else if !user.has_any_password() {
        let _ = user.apply("off");
    }
    join_selectors(format!("resetkeys resetchannels clearselectors -@all {user}").split(' '))
}
