//! Turns a `user` directive into the rules of `ACL SETUSER`.

use crate::{
    server::TABLE,
    services::acl::{User, join_selectors},
};

/// The equivalent of `rules`, with passwords hashed, and a description of each rule that was left out.
///
/// The result never allows more than `rules` do: if an unsupported rule might restrict the user, the
/// user is disabled.
pub(super) fn convert(rules: &[String], has_all_channels: bool) -> (Vec<String>, Vec<String>) {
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
    if is_disabled {
        let _ = user.apply("off");
    }
    (join_selectors(format!("reset {user}").split(' ')), losses)
}
