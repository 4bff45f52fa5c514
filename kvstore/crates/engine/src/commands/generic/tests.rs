//! Tests of `SORT`.

use crate::{ClusterVersion, codec, op::UPGRADE, testing::Replica};

/// A list, a set, a sorted set, and keys for `BY` and `GET`.
fn filled() -> Replica {
    let mut replica = Replica::new();
    for line in [
        "RPUSH l 3 1 10 2",
        "SADD s 3 1 10 2",
        "ZADD z 1 3 2 1 3 10 4 2",
        "MSET w_1 40 w_2 30 w_3 20 w_10 text",
        "HSET user_1 name one age 7",
        "HSET user_2 name two age 5",
    ] {
        assert!(!replica.ask(line).starts_with('-'), "{line}");
    }
    replica
}

#[test]
fn members_are_sorted_as_the_options_specify() {
    let mut replica = filled();
    for key in ["l", "s", "z"] {
        assert_eq!(replica.ask(&format!("SORT {key}")), "*4 $1 1 $1 2 $1 3 $2 10");
        assert_eq!(replica.ask(&format!("SORT_RO {key} ALPHA desc")), "*4 $1 3 $1 2 $2 10 $1 1");
        assert_eq!(replica.ask(&format!("SORT {key} LIMIT 1 2")), "*2 $1 2 $1 3");
    }
    replica.check(&[
        ("SORT l BY nosort", "*4 $1 3 $1 1 $2 10 $1 2"),
        ("SORT l BY nosort DESC LIMIT 0 3", "*3 $1 2 $2 10 $1 1"),
        ("SORT z BY nosort LIMIT 1 2", "*2 $1 1 $2 10"),
        ("SORT s BY nosort", "*4 $1 1 $2 10 $1 2 $1 3"),
        ("SORT l BY w_*", "-ERR One or more scores can't be converted into double"),
        ("SORT l BY w_* ALPHA", "*4 $1 3 $1 2 $1 1 $2 10"),
        ("SORT l BY user_*->age DESC", "*4 $1 1 $1 2 $1 3 $2 10"),
        ("SORT l LIMIT -5 -5", "*4 $1 1 $1 2 $1 3 $2 10"),
        ("SORT l LIMIT 9 1", "*0"),
        ("SORT missing", "*0"),
        ("SORT w_1", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("SORT l LIMIT 1", "-ERR syntax error"),
        ("SORT l LIMIT x 1", "-ERR value is not an integer or out of range"),
        ("SORT_RO l STORE k", "-ERR syntax error"),
    ]);
}

#[test]
fn get_patterns_look_up_a_string_for_each_member() {
    filled().check(&[
        ("SORT l GET # GET user_*->name LIMIT 0 3", "*6 $1 1 $3 one $1 2 $3 two $1 3 _"),
        ("SORT l GET w_* GET w_1 LIMIT 0 1", "*2 $2 40 _"),
        ("SORT l GET user_* GET w_*->name GET user_*-> LIMIT 0 1", "*3 _ _ _"),
    ]);
}

#[test]
fn the_stored_result_is_a_list() {
    filled().check(&[
        ("SORT l GET user_*->name STORE l", ":4"),
        ("LRANGE l 0 -1", "*4 $3 one $3 two $0  $0"),
        ("SORT missing STORE l", ":0"),
        ("EXISTS l", ":0"),
    ]);
}

#[test]
fn patterns_that_may_reach_another_group_are_rejected() {
    let mut replica = filled();
    replica.apply(
        codec::encoded(0, UPGRADE.code, [ClusterVersion::NEWEST.0.to_string().as_bytes(), b"16"]).freeze(),
    );
    replica.ask("RPUSH {u}l 1 2");
    replica.ask("SET {u}1 one");
    let refused =
        "option of SORT denied in cluster mode when keys formed by the pattern may be in different slots.";
    replica.check(&[
        ("SORT {u}l GET {u}* GET #", "*4 $3 one $1 1 _ $1 2"),
        ("SORT {u}l BY nosort GET w_1", "*2 _ _"),
        ("SORT {u}l GET w_*", &format!("-ERR GET {refused}")),
        ("SORT {u}l BY *{u}", &format!("-ERR BY {refused}")),
        ("SORT {u}l BY {v}*", &format!("-ERR BY {refused}")),
    ]);
}

#[test]
#[ignore = "slow"]
fn a_sort_that_exceeds_the_budget_or_the_reply_size_is_rejected() {
    let mut replica = Replica::at(ClusterVersion::V3);
    let many = " x".repeat(50_000);
    (0..12).for_each(|_| _ = replica.ask(&format!("RPUSH many{many}")));
    assert!(replica.ask("SORT many ALPHA").starts_with("-ERR so many members"));
    assert_eq!(replica.ask("SORT many BY nosort LIMIT 100000 1"), "*1 $1 x");
    replica.call(&[b"SET", b"text_x", &vec![0; 1 << 20]]);
    let refused = replica.ask("SORT many BY nosort LIMIT 0 100 GET text_* STORE k");
    assert!(refused.starts_with("-ERR the result would have"), "{refused}");
}
