//! The events that a node receives from its machines.

use bytes::Bytes;

use crate::{
    Machine,
    events::{Classes, Event, Feed, Notification},
    op,
    testing::{Drive, encoded},
};

fn subscribed(classes: Classes) -> (Machine, Feed) {
    let feed = Feed::default();
    feed.subscribe(classes);
    let mut machine = Machine::with_feed(feed.clone());
    machine.run(op::UPGRADE, &["4"]);
    (machine, feed)
}

#[test]
fn a_node_receives_only_the_classes_that_it_subscribes_to_and_they_are_new_once_it_has_caught_up() {
    let (mut machine, feed) = subscribed(Classes::NONE);
    let set = |machine: &mut Machine| {
        machine.run(op::SET, &["a", "1"]);
        feed.take()
    };
    let event =
        Event::Key { class: Classes::STRING, name: "set", database: 0, key: Bytes::from("a"), client: None };
    assert_eq!(set(&mut machine), []);
    feed.subscribe(Classes::STRING);
    assert_eq!(set(&mut machine), [Notification { event: event.clone(), is_new: false }]);
    machine.mark_caught_up();
    assert_eq!(set(&mut machine), [Notification { event, is_new: true }]);
    feed.subscribe(Classes::GENERIC);
    assert_eq!(set(&mut machine), []);
}

#[test]
fn a_transaction_that_is_rolled_back_emits_no_events() {
    let (mut machine, feed) = subscribed(Classes::ALL);
    let set = encoded(op::SET, &["k", "1"]);
    let add = encoded(op::SADD, &["s", "a"]);
    let too_long = encoded(op::SRANDMEMBER, &["s", "-1000000000"]);
    let mut exec = |operands: &[&[u8]]| {
        machine.apply_one(crate::codec::encoded(0, op::EXEC.code, operands.iter().copied()).freeze());
        feed.take()
    };
    assert_eq!(exec(&[b"0", &set, &add, &too_long]), []);
    assert_eq!(exec(&[b"0", &set]).len(), 2, "new, set");
}

#[test]
fn events_that_a_node_does_not_collect_are_bounded_and_end_with_a_reset() {
    let (mut machine, feed) = subscribed(Classes::STRING);
    let key = "k".repeat(1 << 20);
    (0..20).for_each(|_| _ = machine.run(op::SET, &[&key, "x"]));
    let notifications = feed.take();
    assert_eq!((notifications.len(), &notifications[15].event), (16, &Event::Reset));
}
