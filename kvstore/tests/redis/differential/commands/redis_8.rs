//! Commands and options that need Redis 8.8 or Valkey 9.1 as the reference.

pub(super) const COMMANDS: &[&str] = &[
    "DELEX key [ IFEQ value | IFNE value | IFDEQ digest | IFDNE digest | NOPE value ]",
    "DIGEST key",
    "BITOP DIFF key [ key ]+",
    "BITOP DIFF1 key [ key ]+",
    "BITOP ANDOR key [ key ]+",
    "BITOP ONE key [ key ]+",
    "INCREX key [ BYINT integer ] [ LBOUND integer ] [ UBOUND integer ] [ SATURATE ] [ EX seconds | PERSIST ]",
    "INCREX key BYFLOAT score [ LBOUND score ] [ UBOUND score ] [ SATURATE ] [ PXAT moment-ms ] [ ENX ]",
    "INCREX key [ BYINT small | UBOUND small | SATURATE | ENX | PERSIST | EXAT moment | PX millis ]*",
    "ZUNION 2 key key [ WEIGHTS weight weight ] AGGREGATE COUNT WITHSCORES",
    "ZINTERSTORE key 2 key key [ WEIGHTS weight weight ] AGGREGATE COUNT",
    "XADD stream [ IDMP consumer group | IDMPAUTO consumer ]+ id short short",
    "XCFGSET stream [ IDMP-DURATION small | IDMP-MAXSIZE integer ]*",
    "XNACK stream group [ SILENT | FAIL | FATAL ] IDS 3 id id id [ RETRYCOUNT small | FORCE ]*",
    "XREADGROUP GROUP group consumer CLAIM 0 [ NOACK ] STREAMS stream >",
    "MSETEX 2 key value key value [ NX | XX | KEEPTTL | EX seconds | PX millis | EXAT moment | GET ]*",
    "MSETEX small [ key value ]+",
    // Redis accepts `NX` and `XX` after a comparison, although they are documented as mutually exclusive.
    "SET key short [ NX | XX ] [ IFEQ short | IFNE short | GET | KEEPTTL | EX seconds ]*",
    // Given both an invalid digest and `GET`, Redis sends two replies.
    "SET key short [ IFDEQ digest | IFDNE digest | KEEPTTL ]*",
    "HGETDEL key FIELDS 3 name name name",
    "HGETDEL key FIELDS small [ name ]+",
    "HGETEX key [ EX seconds | PX millis | EXAT moment | PXAT moment-ms | PERSIST ] FIELDS 3 key key name",
    "HGETEX key [ EX seconds | PERSIST | FIELDS 1 key | FIELDS small | KEEPTTL ]+",
    "HSETEX key [ FNX | FXX ] [ EX seconds | PXAT moment-ms | KEEPTTL ] FIELDS 2 key value key value",
    "HSETEX key [ FNX | FXX | PX millis | KEEPTTL | FIELDS 1 key value | FIELDS small ]+",
    "HPEXPIRETIME key FIELDS 3 key key key",
    "XADD stream next short short",
    "XADD stream [ KEEPREF | DELREF | ACKED ] [ MAXLEN small | MINID id | MAXLEN ~ 0 ] next short short",
    "XACKDEL stream group [ KEEPREF | DELREF | ACKED ] IDS 3 id id id",
    "XACKDEL stream group [ DELREF | ACKED | IDS 1 id | IDS small ]+",
    "XDELEX stream [ KEEPREF | DELREF | ACKED ] IDS 3 id id id",
    "XDELEX stream [ DELREF | ACKED | IDS 1 id | IDS small ]+",
    "XGROUP CREATE stream group 0 MKSTREAM",
    "XPENDING stream group - + 100",
    "XREADGROUP GROUP group consumer COUNT 2 STREAMS stream >",
    "XTRIM stream [ DELREF | ACKED ] [ MAXLEN 2 | MINID id | MAXLEN ~ 1 ] [ KEEPREF ]",
];

pub(super) const OF_VALKEY: &[&str] = &[
    "DELIFEQ key value",
    "GEOADD index [ longitude latitude town ]++",
    // Valkey misses members in a polygon that spans more than 180 degrees.
    "GEOSEARCH index BYPOLYGON 3 -30 latitude 1 latitude 60 latitude [ WITHDIST ]",
    "GEOSEARCH index BYPOLYGON 4 0 0 1 latitude longitude 1 -1 -1 [ COUNT 3 ]",
    "HSETEX key [ NX | XX ] [ FNX | FXX ] FIELDS 1 key value",
    "ZSCAN index 0 COUNT 1000 NOSCORES",
];
