use std::sync::Arc;

use tokio::time::Instant;

use super::users::{Snapshot, Users};
use crate::{
    coordinator::RequestError,
    net::Secret,
    resp::{Args, Parser},
    server::catalog,
    services::{
        acl::{DEFAULT_USER, User},
        catalog::CommandSpec,
        clients::{Endpoints, Session},
    },
    settings::{PushLimits, Tuned},
};

fn parsed<T>(line: &str, check: impl FnOnce(&CommandSpec, Args<'_>) -> T) -> T {
    let mut buffer = format!("{line}\r\n").into_bytes();
    let mut parser = Parser::default();
    parser.parse(&mut buffer).unwrap();
    let args = parser.command(0, &buffer);
    check(catalog().find(args.get(0)).unwrap(), args)
}

fn set(users: &Users, session: &mut Session) -> Result<(), RequestError> {
    parsed("SET a 1", |spec, args| users.check(session, spec, args))
}

fn local_session() -> Session {
    Session::new(1, Endpoints::of("127.0.0.1:1", ""), PushLimits::default())
}

fn snapshot(revision: u64, name: &str, rules: &str) -> Snapshot {
    Snapshot {
        revision,
        users: [(name.to_owned(), Arc::new(User::from_stored(catalog(), name, rules)))].into(),
    }
}

#[test]
fn protected_mode_rejects_a_remote_client_that_connected_before_the_users_were_loaded() {
    let users = Users::new(catalog(), &Secret::default(), true, Tuned::new(128));
    let mut local = local_session();
    let mut remote = Session::new(2, Endpoints::of("10.0.0.2:1", "10.0.0.1:6379"), PushLimits::default());
    assert!(set(&users, &mut remote).unwrap_err().to_string().starts_with("LOADING"));

    users.install(Snapshot::default());
    assert!(users.are_protected() && users.require_login_of(&mut remote));
    assert!(!users.authenticate(&mut remote, DEFAULT_USER, b"any"));
    assert_eq!(set(&users, &mut remote), Err(RequestError::ProtectedMode));
    assert_eq!(set(&users, &mut local), Ok(()));
}

#[test]
fn protected_mode_lasts_while_the_default_user_is_privileged_without_a_password() {
    for (rules, is_protected) in [
        ("on nopass ~* +@all -flushall", true),
        ("on nopass ~* -@all +get", true),
        ("on nopass -@all (-@all +acl|setuser)", true),
        ("on nopass -@all +ping +acl|whoami +sentinel", false),
        ("on >secret ~* +@all", false),
        ("off nopass ~* +@all", false),
    ] {
        let users = Users::new(catalog(), &Secret::default(), true, Tuned::new(128));
        users.install(snapshot(1, DEFAULT_USER, rules));
        assert_eq!(users.are_protected(), is_protected, "{rules}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_does_not_inherit_a_new_user_of_the_same_name() {
    let users = Users::new(catalog(), &Secret::default(), false, Tuned::new(128));
    users.lease.extend(Instant::now());
    let mut session = local_session();
    users.install(snapshot(1, "app", "id=7 on >old ~* +@all"));
    assert!(users.authenticate(&mut session, "app", b"old"));
    users.install(snapshot(2, "app", "id=7 on >rotated ~* +@all"));
    assert_eq!(set(&users, &mut session), Ok(()));
    // This node never saw revision 3, which deleted the user.
    users.install(snapshot(4, "app", "id=8 on >new ~* +@all"));
    assert!(set(&users, &mut session).unwrap_err().to_string().starts_with("NOAUTH") && session.is_closed());
}

#[test]
fn a_late_refresh_does_not_restore_revoked_permissions() {
    let users = Users::new(catalog(), &Secret::default(), false, Tuned::new(128));
    users.install(snapshot(2, DEFAULT_USER, "on nopass ~* +@all -set"));
    users.install(snapshot(1, DEFAULT_USER, "on nopass ~* +@all"));
    assert!(set(&users, &mut local_session()).unwrap_err().to_string().starts_with("NOPERM"));
}

#[tokio::test(start_paused = true)]
async fn a_login_without_the_lease_lasts_only_if_the_current_users_accept_it() {
    for (rules, is_confirmed_first) in
        [("on >old ~* +@all", true), ("on >old ~* +@all", false), ("on nopass ~* +@all", false)]
    {
        let users = Users::new(catalog(), &Secret::default(), false, Tuned::new(128));
        let mut session = local_session();
        users.install(snapshot(1, DEFAULT_USER, rules));
        assert!(rules.contains("nopass") || users.authenticate(&mut session, DEFAULT_USER, b"old"));
        if is_confirmed_first {
            users.lease.extend(Instant::now());
        }
        assert_eq!(set(&users, &mut session), Ok(()));
        users.install(snapshot(2, DEFAULT_USER, "on >new ~* +@all"));
        assert_eq!(set(&users, &mut session).is_ok(), is_confirmed_first, "{rules}");
    }
}

#[test]
fn a_reply_is_withheld_if_it_may_show_what_the_user_has_just_lost() {
    for (line, rules, is_released) in [
        ("GET a", "~a +@all", true),
        ("GET b", "~a +@all", false),
        ("EVAL script 1 a", "~a +@all", false),
        ("EXEC", "~a +@all", false),
        ("EVAL script 1 a", "~a ~b ~c +@all", true),
    ] {
        let users = Users::new(catalog(), &Secret::default(), false, Tuned::new(128));
        let mut session = local_session();
        users.install(snapshot(1, DEFAULT_USER, "on nopass ~a ~b +@all"));
        let version = users.version();
        parsed(line, |spec, args| users.check(&mut session, spec, args)).unwrap();
        users.install(snapshot(2, DEFAULT_USER, &format!("on nopass {rules}")));
        let checked = parsed(line, |spec, args| users.check_again(&mut session, spec, args, version));
        assert_eq!(checked.is_ok(), is_released, "{line} with {rules}");
    }
}

#[test]
fn a_node_with_a_password_serves_no_anonymous_client_whatever_is_stored() {
    let stored = [
        None,
        Some(Snapshot::default()),
        Some(snapshot(1, "ann", "on")),
        Some(snapshot(1, DEFAULT_USER, "on nopass ~* +@all")),
    ];
    for stored in stored {
        let users = Users::new(catalog(), &Secret("given".into()), false, Tuned::new(128));
        stored.into_iter().for_each(|stored| users.install(stored));
        for line in ["GET a", "INFO", "ROLE", "COMMAND"] {
            parsed(line, |spec, args| users.check(&mut local_session(), spec, args)).unwrap_err();
        }
        assert_eq!(users.accept(DEFAULT_USER, b"given"), users.are_known());
    }
}

#[test]
fn a_new_password_works_before_it_is_stored_and_changes_no_permission() {
    for (rules, is_enabled) in [("on >other -@all", true), ("off >other -@all", false)] {
        let users = Users::new(catalog(), &Secret("given".into()), false, Tuned::new(128));
        users.set_password_new(true);
        users.install(snapshot(1, DEFAULT_USER, rules));
        let default = users.find(DEFAULT_USER).unwrap();
        assert_eq!(default.accepts(b"given"), is_enabled);
        assert!(!default.may_run_subcommand("acl", "setuser"));
        assert!(!users.is_password_stale() && !users.stored().users[DEFAULT_USER].has_password("given"));
        users.set_password_new(false);
        assert_eq!((users.accept(DEFAULT_USER, b"given"), users.is_password_stale()), (false, is_enabled));
    }
}

#[test]
fn the_built_in_user_of_the_nodes_can_join_but_neither_read_nor_grant() {
    let users = Users::new(catalog(), &Secret("given".into()), false, Tuned::new(128));
    users.install(snapshot(1, DEFAULT_USER, "off"));
    let mut session = local_session();
    assert!(users.authenticate(&mut session, crate::net::NODE_USER, b"given"));
    for (line, is_allowed) in [
        ("KV.STATUS", true),
        ("KV.MEMBER ADD 4 db4:7101", true),
        ("KV.MEMBER REMOVE 1", false),
        ("KV.BACKUP BEGIN", false),
        ("ACL SETUSER default on", false),
        ("GET a", false),
    ] {
        let checked = parsed(line, |spec, args| users.check(&mut session, spec, args));
        assert_eq!(checked.is_ok(), is_allowed, "{line}");
    }
}
