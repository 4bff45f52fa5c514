//! `kvstore::machine`, which is now the crate [`kvstore_engine`].

pub use kvstore_engine::{
    ClusterVersion as Level, Cursor, DATABASES, Keyspace, Kind, MAX_REPLY_BYTES, Machine, NodeAddresses,
    Record, Store as State,
    compat::{Copied, Copies},
    glob::matches,
    session_limits,
};

pub use self::operations::{Read, Write};

/// The text of a [`CommandError`](kvstore_engine::CommandError).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused(pub String);

impl From<codec::Malformed> for Refused {
    fn from(malformed: codec::Malformed) -> Self {
        Self(kvstore_engine::CommandError::from(malformed).to_string())
    }
}

pub mod codec {
    pub use kvstore_engine::codec::{
        FORMAT, FORMAT_WITH_HEADER as FORMAT_WITH_FACTS, Header as Facts, LAST_FORMAT, Malformed,
        Opcode as Code, Operands, decode, encode, encode_with, encoded, encoded_with, header as facts,
        is_newer,
    };
}

/// The operations of release 0.2.0. Later ones are only in [`kvstore_engine::op`].
pub mod operations {
    use std::{ops::Deref, sync::LazyLock, time::Duration};

    use bytes::BytesMut;
    use kvstore_engine::{Command, Keys, Names, Wait, compat, op};
    pub use kvstore_engine::{Cursor, MAX_REPLY_BYTES};

    use super::{
        Level, Refused, State,
        codec::{Code, Operands},
    };
    use crate::resp::Args;

    pub type Write = fn(&mut State, Operands<'_>, &mut BytesMut) -> Outcome;
    pub type Read = fn(&State, Operands<'_>, &mut BytesMut) -> Outcome;
    pub type Outcome = Result<(), Refused>;

    #[derive(Clone, Copy, Debug)]
    pub enum Action {
        Write(Write),
        Read(Read),
    }

    #[derive(Clone, Copy, Debug)]
    pub struct Known {
        pub since: Level,
        pub action: Action,
    }

    #[derive(Clone, Copy, Debug)]
    pub struct Operation {
        pub code: Code,
        pub action: Action,
        pub since: Level,
        pub command: Command,
        current: &'static kvstore_engine::Operation,
    }

    impl Operation {
        const fn wrap(current: &'static kvstore_engine::Operation, write: Write, read: Read) -> Self {
            let action = if current.is_write() { Action::Write(write) } else { Action::Read(read) };
            let mut command = current.command;
            if command.name.is_empty() && !current.is_script() {
                command.group = "string";
            }
            Self { code: current.code, action, since: current.since, command, current }
        }

        pub const fn since(self) -> Level {
            self.since
        }

        pub fn chosen(&'static self, args: Args<'_>) -> &'static Self {
            match self.current.resolve(args) {
                chosen if chosen.code == self.code => self,
                chosen => named(chosen.command.name.as_bytes()).unwrap_or(self),
            }
        }

        pub const fn needs_time(&self, operands: usize) -> bool {
            self.current.needs_time(operands)
        }

        pub const fn is_write(&self) -> bool {
            self.current.is_write()
        }
    }

    impl Deref for Operation {
        type Target = kvstore_engine::Operation;

        fn deref(&self) -> &Self::Target {
            self.current
        }
    }

    pub fn known(code: Code) -> Option<&'static Known> {
        static KNOWN: LazyLock<Vec<Known>> = LazyLock::new(|| {
            ALL.iter().map(|&Operation { since, action, .. }| Known { since, action }).collect()
        });
        KNOWN.get(ALL.iter().position(|operation| operation.code == code)?)
    }

    pub fn named(name: &[u8]) -> Option<&'static Operation> {
        static NAMES: LazyLock<Names> =
            LazyLock::new(|| Names::of(ALL.iter().map(|operation| &operation.command)));
        ALL.get(NAMES.find(name)?)
    }

    pub fn awaited<'a>(
        keys: Keys,
        len: usize,
        argument: impl Fn(usize) -> &'a [u8],
    ) -> impl Iterator<Item = usize> {
        keys.positions(len, argument).take(if keys == Keys::TWO { 1 } else { usize::MAX })
    }

    pub fn patience(args: Args<'_>) -> Option<Duration> {
        Wait::of(op::named(args.get(0))?, args).map(|wait| wait.timeout.unwrap_or_default())
    }

    fn refused(error: kvstore_engine::CommandError) -> Refused {
        Refused(error.to_string())
    }

    /// The current operations under their former names.
    mod current {
        pub(super) use kvstore_engine::op::{
            EVAL_AS as RUN_AS, EVAL_OOM as EVAL_WITHOUT_ROOM, EVAL_RO_AS as ASK_AS,
            EVALSHA_OOM as EVALSHA_WITHOUT_ROOM, NEXT_EXPIRY as DUE, PROBE as ATTEMPT, UPGRADE as RAISE,
            VERSION as LEVEL, *,
        };
    }

    /// Defines each constant, and a module that re-exports the constant along with any items listed after
    /// `+`.
    macro_rules! released {
        ($($module:ident: $($name:ident)* $(+ $($item:ident)*)?;)*) => {
            $(
                $(pub const $name: Operation = Operation::wrap(
                    &current::$name,
                    |state, operands, reply| compat::write(state, &current::$name, operands, reply).map_err(refused),
                    |state, operands, reply| compat::read(state, &current::$name, operands, reply).map_err(refused),
                );)*

                pub mod $module {
                    pub use super::{$($name,)* $($($item,)*)?};
                }
            )*

            pub static ALL: [Operation; 217] = [$($($name,)*)*];
        };
    }

    released! {
        strings: APPEND CAS DECR DECRBY GET GETDEL GETRANGE GETSET INCR INCRBY INCRBYFLOAT MGET MSET MSETNX
            SET SETNX SETRANGE STRLEN SUBSTR;
        bits: BITCOUNT BITOP BITPOS GETBIT SETBIT;
        bitfield: BITFIELD BITFIELD_RO;
        lcs: LCS;
        keys: COPY DBSIZE DEL EXISTS RENAME RENAMENX REVISION TOUCH TYPE UNLINK;
        scan: KEYS RANDOMKEY SCAN SCAN_ALL + Cursor;
        object: OBJECT;
        dump: DUMP RESTORE;
        sort: SORT SORT_RO;
        streams: XADD XDEL XLEN XRANGE XREAD XREVRANGE XTRIM XLAST;
        stream_facts: XINFO XSETID;
        consumer_groups: XACK XGROUP XPENDING XREADGROUP;
        claims: XAUTOCLAIM XCLAIM;
        hyperloglog: PFADD PFCOUNT PFMERGE;
        expiry: EXPIRE EXPIREAT EXPIRETIME GETEX PERSIST PEXPIRE PEXPIREAT PEXPIRETIME PSETEX PTTL SETEX TTL;
        transactions: EXEC EXEC_READ;
        scripts: ASK_AS EVAL EVAL_RO EVAL_WITHOUT_ROOM EVALSHA EVALSHA_RO EVALSHA_WITHOUT_ROOM RUN_AS
            SCRIPT_EXISTS SCRIPT_FLUSH SCRIPT_LOAD;
        publish: PUBLISH SPUBLISH;
        databases: DATABASES FLUSHALL FLUSHDB MEMORY_USAGE MOVE SWAPDB;
        users: CHANGE_USERS USERS;
        group: ANNOUNCE DUE LEVEL NODES RAISE SIZES TICK;
        hashes: HDEL HEXISTS HGET HGETALL HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET HMSET HRANDFIELD HSCAN HSET
            HSETNX HSTRLEN HVALS;
        fields: HEXPIRE HEXPIREAT HEXPIRETIME HPERSIST HPEXPIRE HPEXPIREAT HPEXPIRETIME HPTTL HTTL;
        sets: SADD SCARD SDIFF SDIFFSTORE SINTER SINTERCARD SINTERSTORE SISMEMBER SMEMBERS SMISMEMBER SMOVE
            SPOP SRANDMEMBER SREM SSCAN SUNION SUNIONSTORE;
        lists: LINDEX LINSERT LLEN LPOS LRANGE LREM LSET LTRIM;
        queues: BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH LMOVE LMPOP LPOP LPUSH LPUSHX RPOP RPOPLPUSH RPUSH
            RPUSHX;
        blocking: ATTEMPT + awaited patience;
        sorted_sets: ZADD ZCARD ZINCRBY ZMPOP ZMSCORE ZPOPMAX ZPOPMIN ZRANDMEMBER ZRANK ZREM ZREVRANK ZSCAN
            ZSCORE;
        priority_queues: BZMPOP BZPOPMAX BZPOPMIN;
        ranges: ZCOUNT ZLEXCOUNT ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANGESTORE ZREMRANGEBYLEX ZREMRANGEBYRANK
            ZREMRANGEBYSCORE ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE;
        unions: ZDIFF ZDIFFSTORE ZINTER ZINTERCARD ZINTERSTORE ZUNION ZUNIONSTORE;
        geo: GEOADD GEODIST GEOHASH GEOPOS;
        geo_search: GEORADIUS GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GEOSEARCHSTORE;
    }

    pub const FLUSH: Operation = FLUSHDB;
}
