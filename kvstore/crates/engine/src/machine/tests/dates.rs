//! Expiry times while the group's clock is ahead of the date.

use crate::{
    op,
    testing::{Replica, encoded},
};

/// The date is 1,000 s, and the clock is two hours ahead.
fn ahead() -> Replica {
    let mut replica = Replica { now: 8_200_000, ..Replica::new() };
    replica.check(&[("SET k 1", "+OK"), ("HSET h f 1", ":1")]);
    replica.apply(encoded(op::SET_CLOCK_LEAD, &["7200000"]));
    replica.restored()
}

#[test]
fn every_way_to_set_a_ttl_gives_the_same_duration_and_date() {
    for line in [
        "SET k 1 EX 60",
        "SET k 1 EXAT 1060",
        "SET k 1 PXAT 1060000",
        "GETEX k EXAT 1060",
        "MSETEX 1 k 1 EXAT 1060",
        "INCREX k EXAT 1060",
        "EXPIREAT k 1060",
        "PEXPIREAT k 1060000",
        "EVAL return(redis.call('expireat','k',redis.call('time')[1]+60)) 1 k",
        "EVAL return(redis.call('restore','k',1060000,redis.call('dump','k'),'replace','absttl')) 1 k",
    ] {
        let mut replica = ahead();
        let reply = replica.ask(line);
        assert_eq!(
            ["TTL k", "EXPIRETIME k", "PEXPIRETIME k"].map(|ask| replica.ask(ask)),
            [":60", ":1060", ":1060000"],
            "{line}: {reply}"
        );
    }
}

#[test]
fn so_does_every_way_to_set_that_of_a_field() {
    for line in [
        "HEXPIRE h 60 FIELDS 1 f",
        "HEXPIREAT h 1060 FIELDS 1 f",
        "HSETEX h PXAT 1060000 FIELDS 1 f 1",
        "HGETEX h EXAT 1060 FIELDS 1 f",
    ] {
        let mut replica = ahead();
        replica.ask(line);
        replica.check(&[
            ("EVAL return(redis.call('restore','h',0,redis.call('dump','h'),'replace')) 1 h", "+OK"),
            ("HTTL h FIELDS 1 f", "*1 :60"),
            ("HEXPIRETIME h FIELDS 1 f", "*1 :1060"),
            ("HPEXPIRETIME h FIELDS 1 f", "*1 :1060000"),
        ]);
    }
}

#[test]
fn a_date_in_the_past_still_deletes_the_key() {
    ahead().check(&[("EXPIREAT k 999", ":1"), ("EXISTS k", ":0")]);
}
