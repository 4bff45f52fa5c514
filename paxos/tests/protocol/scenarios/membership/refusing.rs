use super::*;

#[test]
fn an_invalid_change_is_rejected_even_if_forced() {
    let mut rig = led_by(1, 3);
    let node = |id| NodeId(id);
    let cases = [
        (vec![], ChangeRejection::NothingToChange),
        (vec![promote(4)], ChangeRejection::NoSuchMember { node: node(4) }),
        (vec![add(2)], ChangeRejection::AlreadyMember { node: node(2) }),
        (vec![remove(1), remove(2), remove(3)], ChangeRejection::LastVoter),
        (
            vec![Change::AddLearner { node: node(4), address: String::new() }],
            ChangeRejection::BadAddress { node: node(4) },
        ),
        (
            vec![add_at(4, "10.0.0.1:7"), add_at(5, "[::ffff:10.0.0.1]:7")],
            ChangeRejection::AddressTaken { node: node(4), by: node(5) },
        ),
    ];
    for (changes, why) in cases {
        let token = rig.change(1, &changes, true);
        assert_eq!(refusal(&rig, token), Some(why));
    }
}

#[test]
fn a_change_whose_new_quorum_is_unreachable_is_rejected() {
    let mut rig = led_by(1, 3);
    let token = rig.change(1, &[add(4), promote(4)], false);
    let nodes = vec![NodeId(4)];
    assert_eq!(refusal(&rig, token), Some(ChangeRejection::Unreachable { nodes }));
    rig.crash(3);
    rig.pass(1_000);
    let token = rig.change(1, &[remove(2)], false);
    let nodes = vec![NodeId(3)];
    assert_eq!(refusal(&rig, token), Some(ChangeRejection::Unreachable { nodes }));
}

#[test]
fn a_lagging_learner_is_not_promoted() {
    let config = Config { max_window_entries: 1, ..Config::default() };
    let mut rig = Rig::with(3, config);
    rig.elect(1);
    for _ in 0..9 {
        rig.propose(1, b"a");
        rig.pass(20);
    }
    rig.join(4);
    rig.change(1, &[add(4)], false);
    let carries_entries = |packet: &Packet| matches!(packet.message, Message::Learned { .. });
    rig.pass_for_where(&[1, 2, 3, 4], 300, |packet| packet.to != 4 || !carries_entries(packet));
    let token = rig.change(1, &[promote(4)], false);
    let nodes = vec![NodeId(4)];
    assert_eq!(refusal(&rig, token), Some(ChangeRejection::Behind { nodes }));
    rig.pass(1_000);
    let token = rig.change(1, &[promote(4)], false);
    rig.pass(300);
    assert!(changed(&rig, token));
}

#[test]
fn a_change_is_rejected_while_another_is_in_progress() {
    let mut rig = led_by(1, 3);
    rig.join(4);
    let first = rig.change(1, &[add(4)], false);
    let second = rig.change(1, &[remove(3)], false);
    assert_eq!(refusal(&rig, second), Some(ChangeRejection::UnderWay));
    rig.pass(500);
    assert!(changed(&rig, first));
}
