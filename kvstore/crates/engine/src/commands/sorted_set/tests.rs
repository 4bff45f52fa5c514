//! Sorted set and geo behavior that is newer than the Redis of the differential tests.

use crate::{ClusterVersion, testing::Replica};

#[test]
fn replies_are_those_of_redis_7_4() {
    Replica::new().check(&[
        ("ZADD k 0.1 a 3 b -1e-7 c", ":3"),
        ("ZRANGE k 0 -1 WITHSCORES", "&3 $1 c ,-1e-7 $1 a ,0.1 $1 b ,3"),
        ("ZRANK k a WITHSCORE", "*2 :1 ,0.1"),
        ("ZREVRANK k c withscore", "*2 :2 ,-1e-7"),
        ("ZRANK k x WITHSCORE", "*-1"),
        ("ZRANK k x", "_"),
        ("ZRANK k a SCORE", "-ERR syntax error"),
        ("ZRANK k a WITHSCORE x", "-ERR wrong number of arguments for 'zrank' command"),
        ("ZADD k INCR 0.2 a", ",0.30000000000000004"),
        ("ZPOPMAX k", "*2 $1 b ,3"),
        ("ZPOPMIN k 5", "&2 $1 c ,-1e-7 $1 a ,0.30000000000000004"),
        ("EXISTS k", ":0"),
        ("ZMPOP 2 k l MIN", "*-1"),
        ("ZADD l inf a", ":1"),
        ("ZMPOP 2 k l MIN", "*2 $1 l *1 *2 $1 a ,inf"),
    ]);
}

#[test]
fn geo_searches_are_sorted_as_the_options_specify() {
    let mut replica = Replica::new();
    replica.ask("GEOADD k 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 12.5 41.9 Rome");
    let search = "GEOSEARCH k FROMLONLAT 15 37 BYRADIUS 900 km";
    for (options, expected) in [
        (" ASC", "*3 $7 Catania $7 Palermo $4 Rome"),
        (" DESC", "*3 $4 Rome $7 Palermo $7 Catania"),
        (" COUNT 1", "*1 $7 Catania"),
        (" COUNT 2 DESC", "*2 $4 Rome $7 Palermo"),
        (" COUNT 2 WITHDIST", "*2 *2 $7 Catania $7 56.4413 *2 $7 Palermo $8 190.4424"),
    ] {
        assert_eq!(replica.ask(&format!("{search}{options}")), expected, "{options}");
    }
}

#[test]
fn a_range_of_names_is_found_if_the_scores_rise_with_the_names() {
    let add = ("ZADD k 10 ant 20 bee 20 cat 40 dog", ":4");
    Replica::new().check(&[
        add,
        ("ZRANGE k [bee [cat BYLEX", "*2 $3 bee $3 cat"),
        ("ZRANGEBYLEX k (bee + LIMIT 1 1", "*1 $3 dog"),
        ("ZREVRANGEBYLEX k (dog [b", "*2 $3 cat $3 bee"),
        ("ZLEXCOUNT k [a [z", ":4"),
        ("ZLEXCOUNT k [e [z", ":0"),
        ("ZRANGESTORE d k - (cat BYLEX", ":2"),
        ("ZREMRANGEBYLEX k (ant [cat", ":2"),
        ("ZRANGE k 0 -1", "*2 $3 ant $3 dog"),
    ]);
    Replica::at(ClusterVersion::V3).check(&[add, ("ZREMRANGEBYLEX k (ant [cat", ":0")]);
}
