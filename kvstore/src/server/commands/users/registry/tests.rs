use super::*;
use crate::{
    net::ListenerKind as Door,
    resp::Parser,
    server::{clients::Clients, commands::find, sentinel::Port},
};

fn set(users: &Users, session: &mut Session) -> Result<(), String> {
    let (mut buffer, mut parser) = (b"SET a 1\r\n".to_vec(), Parser::default());
    parser.parse(&mut buffer).unwrap();
    users.check(session, find(b"set").unwrap(), parser.command(0, &buffer))
}

fn local_session() -> Session {
    Clients::default().connect("127.0.0.1:1".parse().unwrap(), None, Door::Plain, Port::Data)
}

fn snapshot(revision: u64, name: &str, rules: &str) -> Snapshot {
    Snapshot { revision, users: [(name.to_owned(), Arc::new(User::from_stored(name, rules)))].into() }
}

#[test]
fn protected_mode_rejects_a_remote_client_that_connected_before_the_users_were_loaded() {
    let users = Users::new(&Secret::default(), true);
    let mut local = local_session();
    let mut remote = Session { is_local: false, ..local.clone() };
    assert!(set(&users, &mut remote).unwrap_err().starts_with("LOADING"));

    users.install(Snapshot::default());
    assert!(users.are_protected() && users.are_closed_to(&mut remote));
    assert!(!users.authenticate(&mut remote, DEFAULT, b"any"));
    assert_eq!(set(&users, &mut remote), Err(PROTECTED.into()));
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
        let users = Users::new(&Secret::default(), true);
        users.install(snapshot(1, DEFAULT, rules));
        assert_eq!(users.are_protected(), is_protected, "{rules}");
    }
}

#[test]
fn a_connection_does_not_inherit_a_new_user_of_the_same_name() {
    let (users, mut session) = (Users::default(), local_session());
    users.install(snapshot(1, "app", "id=7 on >old ~* +@all"));
    assert!(users.authenticate(&mut session, "app", b"old"));
    users.install(snapshot(2, "app", "id=7 on >rotated ~* +@all"));
    assert_eq!(set(&users, &mut session), Ok(()));
    // This node never saw revision 3, which deleted the user.
    users.install(snapshot(4, "app", "id=8 on >new ~* +@all"));
    assert!(set(&users, &mut session).unwrap_err().starts_with("NOAUTH") && session.close);
}

#[test]
fn a_late_refresh_does_not_restore_revoked_permissions() {
    let users = Users::default();
    users.install(snapshot(2, DEFAULT, "on nopass ~* +@all -set"));
    users.install(snapshot(1, DEFAULT, "on nopass ~* +@all"));
    assert!(set(&users, &mut local_session()).unwrap_err().starts_with("NOPERM"));
}
