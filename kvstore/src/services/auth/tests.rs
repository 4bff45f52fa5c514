use std::sync::Arc;

use super::users::{Snapshot, Users};
use crate::{
    coordinator::RequestError,
    net::Secret,
    resp::Parser,
    server::catalog,
    services::{
        acl::{DEFAULT_USER, User},
        clients::{Endpoints, Session},
    },
    settings::{PushLimits, Tuned},
};

fn set(users: &Users, session: &mut Session) -> Result<(), RequestError> {
    let mut buffer = b"SET a 1\r\n".to_vec();
    let mut parser = Parser::default();
    parser.parse(&mut buffer).unwrap();
    users.check(session, catalog().find(b"set").unwrap(), parser.command(0, &buffer))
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

#[test]
fn a_connection_does_not_inherit_a_new_user_of_the_same_name() {
    let users = Users::new(catalog(), &Secret::default(), false, Tuned::new(128));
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
