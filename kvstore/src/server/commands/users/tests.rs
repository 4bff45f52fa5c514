use super::{super::find, *};
use crate::{
    resp::Parser,
    server::{clients::Clients, sentinel::Port},
    tls::Door,
};

fn set(users: &Users, session: &mut Session) -> Result<(), String> {
    let (mut buffer, mut parser) = (b"SET a 1\r\n".to_vec(), Parser::default());
    parser.parse(&mut buffer).unwrap();
    users.check(session, find(b"set").unwrap(), parser.command(0, &buffer))
}

#[test]
fn protected_mode_keeps_out_a_stranger_that_has_connected_before_the_users_were_known() {
    let users = Users::new(&Secret::default(), true);
    let mut neighbour =
        Clients::default().connect("127.0.0.1:1".parse().unwrap(), None, Door::Plain, Port::Data);
    let mut stranger = Session { is_local: false, ..neighbour.clone() };
    assert!(set(&users, &mut stranger).unwrap_err().starts_with("LOADING"));

    users.learn(Some(Known::default()));
    assert!(users.are_protected() && users.are_closed_to(&mut stranger));
    assert!(!users.authenticate(&mut stranger, DEFAULT, b"any"));
    assert_eq!(set(&users, &mut stranger), Err(PROTECTED.into()));
    assert_eq!(set(&users, &mut neighbour), Ok(()));
}
