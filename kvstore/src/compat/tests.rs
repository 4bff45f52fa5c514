use bytes::BytesMut;

use super::machine::{Refused, State, codec, operations::*};

#[test]
fn the_action_of_a_released_operation_runs_on_a_state() {
    let mut state = State::default();
    let mut run = |code, args: &[&str]| {
        let command = codec::encoded(0, code, args.iter().map(|arg| arg.as_bytes()));
        let operands = codec::decode(&command).unwrap().1;
        let mut reply = BytesMut::new();
        let outcome = match known(code).unwrap().action {
            Action::Write(run) => run(&mut state, operands, &mut reply),
            Action::Read(run) => run(&state, operands, &mut reply),
        };
        outcome.map(|()| reply)
    };
    assert_eq!(run(SET.code, &["k", "v"]).unwrap(), "+OK\r\n");
    assert_eq!(run(GET.code, &["k"]).unwrap(), "$1\r\nv\r\n");
    assert_eq!(run(INCR.code, &["k"]), Err(Refused("ERR value is not an integer or out of range".into())));
    assert_eq!(state.space.get(b"k").unwrap().value(), b"v");
}
