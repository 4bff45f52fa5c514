//! A reproducible random workload of valid and invalid commands, run alone, in transactions and in scripts.

use std::sync::LazyLock;

use bytes::Bytes;

use crate::{
    Operation,
    codec::{self, Header},
    op,
    store::digest::mix,
};

/// Command templates. `a|b` is a choice, and `[a,b]` is an optional sequence. A lowercase letter is usually a
/// key that holds one type; see [`Workload::expand`] for those and for the placeholders.
const TEMPLATES: &str = "
    SET s V [NX|XX] [GET] [EX|PX|EXAT|PXAT,T] ; SET s N [KEEPTTL] ; SETNX|APPEND|GETSET s V ; CAS s N V
    GET|GETDEL|STRLEN s ; INCR|DECR s ; INCRBY|DECRBY s I ; INCRBYFLOAT s F ; MGET s s K ; MSET|MSETNX s V s N
    SETEX|PSETEX s N V ; GETEX s [PERSIST] [PX,T] ; SETRANGE s T V ; GETRANGE|SUBSTR s I I
    LCS s s [IDX] [LEN] [WITHMATCHLEN] [MINMATCHLEN,N] ; SETBIT s T 0|1 ; GETBIT s N ; BITCOUNT s [I,I] [BIT]
    BITPOS s 0|1 [I] [I] [BIT] ; BITOP AND|OR|XOR|NOT s s [s]
    BITFIELD|BITFIELD_RO s [GET,u8|i64,N] [OVERFLOW,SAT|FAIL] [SET|INCRBY,u4|i9,#1|7,I]
    DEL|UNLINK|EXISTS|TOUCH K [K] ; TYPE|KV.REV|PERSIST|TTL|PTTL|EXPIRETIME|PEXPIRETIME K ; DUMP K ; DEL K
    RESTORE C 0|T PAYLOAD [REPLACE] [ABSTTL] ; EXPIRE|PEXPIRE|EXPIREAT|PEXPIREAT K T [NX|XX|GT|LT]
    RENAME|RENAMENX K L ; COPY K L [DB,D] [REPLACE] ; MOVE K D
    OBJECT ENCODING|FREQ|REFCOUNT|IDLETIME|HELP [K]
    SORT|SORT_RO l|e|z [BY,s*|h*->1|no] [GET,#|s*] [ALPHA] [DESC] [LIMIT,I,N] [STORE,l] ; HSET|HMSET h PAIRS
    HSET h PAIRS ; HSETNX h M V ; HDEL|HMGET h SOME ; HGET|HEXISTS|HSTRLEN h M ; HGETALL|HKEYS|HVALS|HLEN h
    HINCRBY h M I ; HINCRBYFLOAT h M F ; HRANDFIELD h [I] [WITHVALUES]
    HSCAN h 0|CURSOR [MATCH,*1*] [COUNT,N] [NOVALUES]
    HEXPIRE|HPEXPIRE|HEXPIREAT|HPEXPIREAT h T [NX|XX|GT|LT] FIELDS 2 M M
    HPERSIST|HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME h FIELDS 2 M M ; LPUSH|RPUSH|LPUSHX|RPUSHX l SOME
    LPOP|RPOP l [N] ; LLEN l ; LINDEX l I ; LRANGE|LTRIM l I I ; LSET|LREM l I M ; LINSERT l BEFORE|AFTER M V
    LPOS l M [RANK,I] [COUNT,N] [MAXLEN,N] ; LMOVE l l LEFT|RIGHT LEFT|RIGHT ; BLMOVE l l LEFT RIGHT F
    RPOPLPUSH l l ; BRPOPLPUSH l l F ; BLPOP|BRPOP l l F ; LMPOP 2 l l LEFT|RIGHT [COUNT,N]
    BLMPOP F 2 l l LEFT [COUNT,N] ; SADD e SOME ; SADD|SREM|SMISMEMBER e SOME ; SCARD|SMEMBERS e
    SISMEMBER e M ; SMOVE e e M ; SPOP|SRANDMEMBER e [I] ; SSCAN e 0|CURSOR [MATCH,?1] [COUNT,N]
    SDIFF|SINTER|SUNION|SDIFFSTORE|SINTERSTORE|SUNIONSTORE e e [e] ; SINTERCARD 2 e e [LIMIT,N]
    ZADD z SCORES ; ZADD z [NX|XX] [GT|LT] [CH] [INCR] F M ; ZINCRBY z F M ; ZCARD z ; ZSCORE z M
    ZMSCORE|ZREM z SOME ; ZRANK|ZREVRANK z M [WITHSCORE] ; ZPOPMIN|ZPOPMAX z [N] ; BZPOPMIN|BZPOPMAX z z F
    ZMPOP 2 z z MIN|MAX [COUNT,N] ; BZMPOP F 1 z MAX ; ZRANDMEMBER z [I] [WITHSCORES]
    ZSCAN z 0|CURSOR [COUNT,N] ; ZRANGE|ZREVRANGE z I I [BYSCORE] [REV] [WITHSCORES]
    ZCOUNT|ZREMRANGEBYSCORE z F|(1 F ; ZRANGEBYSCORE|ZREVRANGEBYSCORE z F F [LIMIT,I,I]
    ZREMRANGEBYRANK z I I ; ZRANGESTORE z z I I
    ZLEXCOUNT|ZRANGEBYLEX|ZREVRANGEBYLEX|ZREMRANGEBYLEX z -|(1 +|(5 ; ZINTERCARD 2 z e [LIMIT,N]
    ZUNION|ZINTER|ZDIFF 2 z z|e [WEIGHTS,F,F] [WITHSCORES]
    ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE z 2 z z|e [AGGREGATE,MIN|MAX] ; GEOADD g [NX|XX] F F M N N M
    GEODIST g M M [km] ; GEOHASH|GEOPOS g M M
    GEORADIUS|GEORADIUS_RO g N N T km [WITHDIST] [COUNT,N] [STORE,z]
    GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO g M T km [WITHCOORD] [DESC]
    GEOSEARCH g FROMLONLAT N N BYBOX T T km [ASC] [WITHHASH]
    GEOSEARCHSTORE z g FROMMEMBER M BYRADIUS T mi [STOREDIST] ; PFADD p SOME ; PFCOUNT|PFMERGE p [p]
    XADD x [MAXLEN,~|=,N] *|ID M V ; XADD x * PAIRS ; XDEL x ID ID ; XLEN x
    XRANGE|XREVRANGE x -|+|ID +|-|ID [COUNT,N] ; XTRIM x MAXLEN|MINID N
    XREAD [COUNT,N] [BLOCK,I] STREAMS x x 0|$|+ ID ; XSETID x ID [ENTRIESADDED,N]
    XGROUP CREATE|SETID x G 0|$ [MKSTREAM] ; XGROUP CREATE x G 0
    XGROUP DESTROY|CREATECONSUMER|DELCONSUMER x G [G] ; XREADGROUP GROUP G G [COUNT,N] [NOACK] STREAMS x >|0
    XREADGROUP GROUP G G STREAMS x x > > ; XACK x G ID ID ; XPENDING x G [-,+,N]
    XCLAIM x G G N ID ID [FORCE] [JUSTID] ; XAUTOCLAIM x G G N 0 [COUNT,N] [JUSTID]
    XINFO STREAM|GROUPS x [FULL] ; XINFO CONSUMERS x G ; PUBLISH|SPUBLISH M V
";

/// Commands on whole databases. They are rare because they are slow or leave no data for other commands.
const RARE_TEMPLATES: &str = "
    DBSIZE ; RANDOMKEY ; KEYS *|s* ; SCAN 0 [MATCH,?1] [COUNT,N] [TYPE,list] ; RENAME|COPY K K
    SWAPDB D D ; FLUSHDB|FLUSHALL|DBSIZE
";

/// Commands that need cluster version 4.
const V4_TEMPLATES: &str = "
    SET s V IFEQ|IFNE|IFDEQ|IFDNE V [GET] ; DELEX s [IFEQ|IFNE,V] ; DELIFEQ s V ; DIGEST s
    MSETEX 2 s V s N [NX|XX] [PX,T] ; HSETEX h [FNX|FXX] [PX|PXAT,T] [KEEPTTL] FIELDS 2 M V M N
    HGETEX h [PX|PXAT,T] [PERSIST] FIELDS 2 M M ; HGETDEL h FIELDS 2 M M ; XTRIM x MAXLEN N DELREF|ACKED
    XDELEX x [DELREF|ACKED] IDS 2 ID ID ; XACKDEL x G [DELREF|ACKED] IDS 2 ID ID
    FUNCTION LOAD [REPLACE] LIBRARY ; FUNCTION DUMP|FLUSH|LIST|STATS ; FCALL|FCALL_RO call 1 s INCR|GET s
";

/// Commands that need cluster version 6.
const V6_TEMPLATES: &str = "
    INCREX s [BYINT|BYFLOAT,N] [LBOUND,N] [UBOUND,N] [SATURATE] [PX,T] [ENX] ; BITOP DIFF|DIFF1|ANDOR|ONE s s s [s]
    XADD x IDMP G M * M V ; XADD x IDMPAUTO G * M V ; XCFGSET x IDMP-DURATION|IDMP-MAXSIZE N ; XIDMPRECORD x G M ID
    XREADGROUP GROUP G G [COUNT,N] CLAIM N [NOACK] STREAMS x > ; XNACK x G SILENT|FAIL|FATAL IDS 2 ID ID [FORCE]
    ZUNIONSTORE|ZINTERSTORE z 2 z z AGGREGATE COUNT ; ZSCAN z 0 NOSCORES ; HSETEX h NX|XX FIELDS 1 M V
    GEOSEARCH z BYPOLYGON 3 N N N N N N WITHDIST
";

const LIBRARY: &str = "#!lua name=calls
    local calls = {count = 0}
    redis.register_function('call', function(keys, args)
        calls.count = calls.count + 1
        return {redis.pcall(unpack(args)), calls.count, redis.acl_check_cmd('GET', keys[1])}
    end)";

const SCRIPTS: [&str; 4] = [
    "return redis.pcall(unpack(ARGV))",
    "for i = 1, 3 do redis.call(unpack(ARGV)) end return redis.call('TIME')",
    "#!lua flags=no-writes\nreturn redis.call(unpack(ARGV))",
    "redis.call('INCR', 'n') return {redis.pcall(unpack(ARGV)), math.random(99), redis.pcall('MULTI')}",
];

const GRANTS: [&str; 4] = [
    "+ ~* &*",
    "+ del %R~s* ~l* %W~z*",
    "user=u + xgroup|create %R~s* %W~?1 ~?0",
    "user=u - set bitfield %W~*",
];

pub(crate) struct Workload {
    random: u64,
    now: u64,
    version: u16,
    /// The last payload that `DUMP` returned.
    payload: Vec<u8>,
}

impl Workload {
    /// Generates `count` entries and passes each to `execute`, along with whether it is a write. `execute`
    /// returns the reply.
    pub(crate) fn run(seed: u64, version: u16, count: usize, mut execute: impl FnMut(&[u8], bool) -> Bytes) {
        let mut workload = Self { random: mix(seed), now: 1_000, version, payload: Vec::new() };
        execute(&codec::encoded(0, op::UPGRADE.code, [version.to_string().as_bytes()]), true);
        for _ in 0..count {
            workload.now += workload.below(3) as u64;
            let (operation, operands) = workload.next();
            let time = (workload.below(30) > 0 || !operation.is_write()).then_some(workload.now);
            let database = if operation.command.name.is_empty() { 0 } else { workload.database() };
            let header = Header { time, database, client: (workload.below(9) == 0).then_some(7) };
            let reply = execute(
                &codec::encoded_with(header, 0, operation.code, operands.iter().map(Vec::as_slice)),
                operation.is_write(),
            );
            if operation.code == op::DUMP.code && reply.starts_with(b"$") {
                let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
                workload.payload = reply[start..reply.len() - 2].to_vec();
            }
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random = self.random.wrapping_add(1);
        (mix(mix(self.random)) % end as u64) as usize
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn database(&mut self) -> u8 {
        u8::from(self.below(10) == 0)
    }

    fn next(&mut self) -> (Operation, Vec<Vec<u8>>) {
        let (operation, args) = self.command();
        let words = |words: &[&str]| words.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
        match self.below(100) {
            0..8 => self.transaction(),
            8..16 => {
                let eval = self.pick(&[
                    op::EVAL,
                    op::EVAL,
                    op::EVAL_RO,
                    op::EVAL_OOM,
                    op::EVALSHA,
                    op::EVALSHA_RO,
                    op::EVALSHA_OOM,
                ]);
                let source = self.pick(&SCRIPTS);
                let sha = kvstore_lua::sha1::hex(source.as_bytes());
                let operands = [
                    words(&[
                        if eval.command.name.contains("sha") || eval.code == op::EVALSHA_OOM.code {
                            &sha
                        } else {
                            source
                        },
                        "0",
                    ]),
                    args,
                ]
                .concat();
                if self.below(3) > 0 {
                    return (eval, operands);
                }
                let grant = words(&[self.pick(&GRANTS), &eval.code.to_string()]);
                (if eval.is_write() { op::EVAL_AS } else { op::EVAL_RO_AS }, [grant, operands].concat())
            }
            16..19 => self.internal(),
            19..50 if operation.blocking.is_some() && operation.is_write() => (op::PROBE, args),
            _ => (operation, args[1..].to_vec()),
        }
    }

    fn internal(&mut self) -> (Operation, Vec<Vec<u8>>) {
        let (operation, template) = self.pick(&[
            (op::TICK, "0"),
            (op::TICK, "0"),
            (op::NEXT_EXPIRY, "0"),
            (op::SIZES, "0"),
            (op::DATABASES, "0"),
            (op::ANNOUNCE, "N,V,M"),
            (op::NODES, "0"),
            (op::CHANGE_USERS, "N,M,V"),
            (op::USERS, "N"),
            (op::VERSION, "0"),
            (op::MEMORY_USAGE, "K"),
            (op::SCAN, "0,T"),
            (op::XLAST, "x,K"),
            (op::SCRIPT_LOAD, "return|("),
            (op::SCRIPT_EXISTS, "M"),
            (op::SCRIPT_FLUSH, "0"),
        ]);
        let mut operands = Vec::new();
        self.expand(template, &mut operands);
        (operation, operands)
    }

    fn transaction(&mut self) -> (Operation, Vec<Vec<u8>>) {
        let encode = |operation: &Operation, database, operands: &[Vec<u8>]| {
            codec::encoded_with(
                Header { database, ..Header::default() },
                0,
                operation.code,
                operands.iter().map(Vec::as_slice),
            )
            .to_vec()
        };
        let mut operands = Vec::new();
        let watched = self.pick(&["0", "0", "1,0,K,0"]);
        self.expand(watched, &mut operands);
        let is_draining = self.below(25) == 0;
        if is_draining {
            // Leaves at most 3,005 cost units, so that the commands run into the limit.
            operands.extend(vec![encode(&op::FLUSHDB, 9, &[]); 998]);
            operands.extend(vec![encode(&op::DBSIZE, 9, &[]); 600 - self.below(25).pow(2)]);
        }
        for _ in 0..=self.below(4) {
            let (operation, args) = self.command();
            operands.push(encode(&operation, self.database(), &args[1..]));
        }
        (if is_draining || self.below(4) > 0 { op::EXEC } else { op::EXEC_READ }, operands)
    }

    /// A command with its name. One in ten has a wrong or missing argument.
    fn command(&mut self) -> (Operation, Vec<Vec<u8>>) {
        static SPLIT: LazyLock<[Vec<&str>; 4]> = LazyLock::new(|| {
            [RARE_TEMPLATES, V4_TEMPLATES, V6_TEMPLATES, TEMPLATES]
                .map(|all| all.trim().split([';', '\n']).collect())
        });
        let [rare, v4, v6, common] = &*SPLIT;
        let templates = match self.below(100) {
            0 => rare,
            1..12 if self.version >= 4 => v4,
            12..24 if self.version >= 6 => v6,
            _ => common,
        };
        let mut args = Vec::new();
        for word in self.pick(templates).split_whitespace() {
            match word.strip_prefix('[') {
                Some(_) if self.below(3) > 0 => {}
                optional => {
                    self.expand(optional.map_or(word, |words| words.trim_end_matches(']')), &mut args);
                }
            }
        }
        if args.len() > 1 && self.below(10) == 0 {
            let at = 1 + self.below(args.len() - 1);
            let mut wrong = Vec::new();
            self.expand("K|I|F|V|COUNT|-9223372036854775808|9223372036854775807", &mut wrong);
            let kept = self.below(2);
            args.splice(at..=at, wrong.into_iter().take(kept));
        }
        (*op::named(&args[0]).unwrap(), args)
    }

    fn expand(&mut self, words: &str, args: &mut Vec<Vec<u8>>) {
        for choices in words.split(',') {
            let word = self.pick(&choices.split('|').collect::<Vec<_>>());
            let text = match word {
                "K" => format!("{}{}", self.pick(&["s", "h", "l", "e", "z", "g", "p", "x"]), self.below(3)),
                "s" | "h" | "l" | "e" | "z" | "g" | "p" | "x" => format!("{word}{}", self.below(3)),
                "L" => format!("{}{}", char::from(args[1][0]), self.below(3)),
                "C" => format!("copy{}", self.below(3)),
                "D" | "G" => self.below(2).to_string(),

                "I" => (self.below(40) as i64 - 20).to_string(),
                "T" => self.below(6_000).to_string(),
                "F" => self.pick(&["0", "1", "1.5", "-2.25", "3e1", "0.1", "inf", "-inf"]).into(),
                "M" if self.below(20) == 0 => "m".repeat(300),
                "M" | "N" => self.below(12).to_string(),
                "V" => "v1".repeat(self.pick(&[0, 1, 2, 3, 30, 300])),
                "ID" => format!("{}-0", self.now - self.below(300) as u64),
                "CURSOR" => self.below(1 << 30).pow(2).wrapping_shr(7).to_string(),
                "LIBRARY" => LIBRARY.into(),
                "PAYLOAD" => {
                    args.push(self.payload.clone());
                    continue;
                }
                "SOME" | "PAIRS" | "SCORES" => {
                    let first = self.below(10);
                    let count = self.pick(&[1, 1, 2, 3, 8, 70, 150]);
                    for member in first..first + count {
                        if word == "SCORES" {
                            self.expand("F|N", args);
                        }
                        args.push(member.to_string().into_bytes());
                        if word == "PAIRS" {
                            self.expand("N|N|V", args);
                        }
                    }
                    continue;
                }
                literal => literal.into(),
            };
            args.push(text.into_bytes());
        }
    }
}
