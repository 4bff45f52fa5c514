use kvstore_engine::acl::Denied;

use super::{
    selector::{SYNTAX_ERROR, UNKNOWN_NAME},
    user::*,
};
use crate::{resp::Parser, server::catalog};

fn user(rules: &str) -> User {
    let mut user = User::new(catalog(), 0);
    for rule in join_selectors(rules.split_ascii_whitespace()) {
        user.apply(&rule).unwrap_or_else(|reason| panic!("{rule}: {reason}"));
    }
    user
}

fn denied(user: &User, line: &str) -> Option<Denied> {
    let mut buffer = format!("{line}\r\n").into_bytes();
    let mut parser = Parser::default();
    parser.parse(&mut buffer).unwrap();
    let args = parser.command(0, &buffer);
    user.check(catalog().find(args.get(0)).unwrap(), args).err()
}

#[test]
fn a_user_is_listed_as_in_redis_and_survives_storage() {
    for (rules, expected) in [
        ("ON NoPass ALLKEYS AllChannels ALLCOMMANDS", "on nopass ~* &* +@all"),
        (
            "on >pw ~App:* %R~ro:* &Ch* +@read +set +config|get -keys (~x:* +get)",
            "on #30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4 ~App:* %R~ro:* resetchannels \
             &Ch* -@all +@read +set +config|get -keys (~x:* resetchannels -@all +get)",
        ),
        ("+get +get -get +@all -flushall", "off resetchannels +@all -flushall"),
        ("~a ~* +config|get +config", "off ~* resetchannels -@all +config"),
        ("%R~a %W~a %W~b", "off ~a %W~b resetchannels -@all"),
        ("+@all -debug -function|load +select|0", "off resetchannels +@all -debug -function|load +select|0"),
    ] {
        let user = user(rules);
        assert_eq!(user.to_string(), expected);
        assert_eq!(User::from_stored(catalog(), "app", &user.to_stored()), user);
    }
    assert!(User::initial(catalog(), None).is_unrestricted() && !user("~* +@all -get").is_unrestricted());
}

#[test]
fn the_id_is_stored_survives_a_reset_and_is_not_listed() {
    let mut user = User::new(catalog(), 7);
    user.apply("reset").unwrap();
    assert_eq!(User::from_stored(catalog(), "app", &user.to_stored()).id(), 7);
    assert_eq!(user.to_string(), "off resetchannels -@all");
    assert_eq!(user.apply("id=8"), Err(SYNTAX_ERROR));
}

#[test]
fn a_pattern_that_ends_with_a_parenthesis_stays_in_its_selector() {
    let mut user = user("~root +set");
    user.apply("(~f(x) ~other +get)").unwrap();
    let stored = User::from_stored(catalog(), "app", &user.to_stored());
    assert_eq!(denied(&stored, "SET other 1"), Some(Denied::Key(1)));
    assert_eq!(stored, user);
}

#[test]
fn rules_that_version_0_2_0_stored_stay_in_force_although_they_are_now_rejected() {
    // The text that version 0.2.0 stored for these rules.
    let text = "on nopass ~* resetchannels +@all -config|sett -select|1 -get|a|b \
                (~s resetchannels -@all +config|gett -set|x +select)";
    let mut user = User::from_stored(catalog(), "app", text);
    user.apply("on").unwrap();
    assert_eq!(user.to_stored(), text);
    user.apply("clearselectors").unwrap();
    assert_eq!(denied(&user, "SELECT 1"), Some(Denied::Command));
    assert_eq!(denied(&user, "GET a|b"), Some(Denied::Command));
    assert_eq!(denied(&user, "SELECT 0"), None);
}

#[test]
fn each_key_needs_the_permission_of_its_key_spec() {
    let user = user("%R~in %W~out +@all");
    for line in
        ["SET out x", "LPUSH out x", "STRLEN out", "COPY in out", "ZUNIONSTORE out 1 in", "PFCOUNT in"]
    {
        assert_eq!(denied(&user, line), None, "{line}");
    }
    for (line, position) in [
        ("GET out", 1),
        ("SET out x GET", 1),
        ("INCR out", 1),
        ("COPY in in", 2),
        // Redis 7.4 checks no key if there is no source.
        ("PFMERGE other", 1),
        ("ZUNIONSTORE in 1 out", 1),
        ("BITFIELD in GET u8 0 SET u8 0 1", 1),
        // The last `STORE` wins. Redis 7.4 checks only the first.
        ("GEORADIUS in 0 0 1 km STORE out STORE in", 9),
    ] {
        assert_eq!(denied(&user, line), Some(Denied::Key(position)), "{line}");
    }
    assert_eq!(denied(&user, "SORT in BY nosort STORE out"), None);
    assert_eq!(denied(&user, "SORT in LIMIT 0 1 BY w*"), Some(Denied::SortOption("BY")));
    assert_eq!(denied(&user, "SORT_RO in GET w*"), Some(Denied::SortOption("GET")));
}

#[test]
fn a_legacy_grant_leaves_out_what_it_cannot_express() {
    let user = user("%R~in %W~out &news +get +xinfo +xgroup|create +set|a +config");
    assert_eq!(user.grant("app"), "user=app - xinfo get xgroup|create set|a %R~in %W~out &news");
    assert_eq!(user.legacy_grant(), "- xinfo get %R~in &news");
}

#[test]
fn a_category_can_contain_some_subcommands_of_a_command() {
    let mut user = user("~* +@all -@dangerous");
    assert_eq!(denied(&user, "CLIENT ID"), None);
    for line in ["CLIENT KILL x", "KV.MEMBER LIST", "KV.BACKUP BEGIN", "KV.LEADER", "KV.SNAPSHOT SAVE"] {
        assert_eq!(denied(&user, line), Some(Denied::Command), "{line}");
    }
    user.apply("+@all").unwrap();
    assert!(user.is_unrestricted());
    user.apply("-kv.leader|transfer").unwrap();
    assert_eq!(denied(&user, "KV.LEADER TRANSFER 2"), Some(Denied::Command));
    assert_eq!(denied(&user, "KV.LEADER"), None);
}

#[test]
fn passwords_are_verified_and_never_listed() {
    let mut user = user("on >one >Two");
    assert!(user.accepts(b"one") && user.accepts(b"Two") && !user.accepts(b"") && !user.accepts(b"two"));
    assert!(!user.to_string().contains("one"));
    user.apply("<one").unwrap();
    assert!(!user.accepts(b"one"));
    assert!(user.apply("<one").unwrap_err().contains("does not exist"));
    user.apply("off").unwrap();
    assert!(!user.accepts(b"Two"));
    user.apply("nopass").unwrap();
    user.apply("on").unwrap();
    assert!(user.accepts(b"anything") && user.is_open());
}

#[test]
fn mistyped_rules_are_rejected() {
    for rule in
        ["+nope", "-@foo", "-config|sett", "+config|gett", "-get|a", "-kv.leader|transfre", "(-acl|x)"]
    {
        assert_eq!(User::new(catalog(), 0).apply(rule), Err(UNKNOWN_NAME), "{rule}");
    }
    for rule in ["+config|", "~bad pattern", "%X~a", "%R", "(~a", "(on)", "é"] {
        assert_eq!(User::new(catalog(), 0).apply(rule), Err(SYNTAX_ERROR), "{rule}");
    }
    assert_eq!(User::new(catalog(), 0).apply("#12"), Err(INVALID_HASH));
    assert!(user("~*").apply("~a").unwrap_err().contains("resetkeys"));
}

#[test]
fn our_commands_that_return_any_key_need_the_right_to_read_all() {
    for line in ["KV.BACKUP BEGIN", "KV.BACKUP NEXT", "KV.MEMBER DIFF", "KV.SKIP", "KV.SLOTS"] {
        for rules in ["~shop:* +@all", "%W~* +@all", "~shop:* +@all (%R~* +get)"] {
            assert_eq!(denied(&user(rules), line), Some(Denied::AllKeys), "{rules}: {line}");
        }
        assert_eq!(denied(&user("%R~* +@admin"), line), None, "{line}");
    }
    assert_eq!(denied(&user("+@admin"), "KV.MEMBER LIST"), None);
}

#[test]
fn a_user_includes_another_only_if_it_lacks_none_of_its_permissions() {
    for (wider, narrower) in [
        ("~* &* +@all", "~a &b +get (~c +set)"),
        ("~a ~b +get", "~a +get"),
        ("~a +get", "%R~a +get"),
        ("&a &b", "&a"),
        ("+config", "+config -config|set"),
        ("+config|get +config|set", "+config|get"),
        ("+get (~a +set)", "+get"),
    ] {
        assert!(user(wider).includes(&user(narrower)), "{wider}");
        assert!(!user(narrower).includes(&user(wider)), "{narrower}");
    }
}
