//! Scripts typical of client libraries: locks, rate limiters and queues.

use kvstore_lua::Limits;

use crate::{
    host::{Store, reply, run},
    show::show,
};

#[test]
fn only_its_owner_can_release_a_lock() {
    let release =
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";
    let mut store = Store::default();
    assert_eq!(
        run(&mut store, "return redis.call('set', KEYS[1], ARGV[1], 'NX')", &["lock"], &["me"]),
        "status OK"
    );
    assert_eq!(run(&mut store, release, &["lock"], &["you"]), "0");
    assert_eq!(run(&mut store, release, &["lock"], &["me"]), "1");
    assert_eq!(run(&mut store, release, &["lock"], &["me"]), "0");
}

#[test]
fn a_reentrant_lock_can_be_reacquired_by_its_owner() {
    let take = "
        local owner = redis.call('hget', KEYS[1], 'owner')
        if owner and owner ~= ARGV[1] then
            return {err = 'LOCKED by ' .. owner}
        end
        local depth = tonumber(redis.call('hget', KEYS[1], 'depth') or 0) + 1
        redis.call('hset', KEYS[1], 'owner', ARGV[1], 'depth', depth)
        redis.call('pexpire', KEYS[1], ARGV[2])
        return depth";
    let mut store = Store::default();
    assert_eq!(run(&mut store, take, &["lock"], &["me", "1000"]), "1");
    assert_eq!(run(&mut store, take, &["lock"], &["me", "1000"]), "2");
    assert_eq!(run(&mut store, take, &["lock"], &["you", "1000"]), "error LOCKED by me");
}

#[test]
fn a_sliding_window_limits_requests() {
    let allow = "
        local now = redis.call('TIME')
        local micros = now[1] * 1000000 + now[2]
        redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, micros - ARGV[1])
        local used = redis.call('ZCARD', KEYS[1])
        if used < tonumber(ARGV[2]) then
            redis.call('ZADD', KEYS[1], micros, micros .. '-' .. used)
            redis.call('PEXPIRE', KEYS[1], math.ceil(ARGV[1] / 1000))
            return {1, ARGV[2] - used - 1}
        end
        return {0, 0}";
    let mut store = Store::default();
    let replies: Vec<_> = (0..4).map(|_| run(&mut store, allow, &["limit"], &["1000000", "3"])).collect();
    assert_eq!(replies, ["[1, 2]", "[1, 1]", "[1, 0]", "[0, 0]"]);
}

#[test]
fn a_token_bucket_refills_over_time() {
    let take = "
        local rate, capacity, now, wanted = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])
        local tokens = tonumber(redis.call('get', KEYS[1]) or capacity)
        local last = tonumber(redis.call('get', KEYS[2]) or 0)
        local filled = math.min(capacity, tokens + math.max(0, now - last) * rate)
        local allowed = filled >= wanted
        if allowed then filled = filled - wanted end
        redis.call('set', KEYS[1], filled)
        redis.call('set', KEYS[2], now)
        return {allowed, tostring(filled)}";
    let mut store = Store::default();
    let mut at = |now| run(&mut store, take, &["tokens", "time"], &["0.5", "2", now, "1"]);
    assert_eq!(
        [at("1"), at("1"), at("1"), at("2"), at("3")],
        ["[1, \"1\"]", "[1, \"0\"]", "[nil, \"0\"]", "[nil, \"0.5\"]", "[1, \"0\"]",]
    );
}

const QUEUE: [&str; 4] = ["queue:id", "queue:wait", "queue:delayed", "queue:active"];

#[test]
fn jobs_are_added_and_moved_with_their_options() {
    let add = "
        local jobId = redis.call('INCR', KEYS[1])
        local name, data, opts = ARGV[1], cjson.decode(ARGV[2]), cmsgpack.unpack(ARGV[3])
        local key = 'queue:' .. jobId
        redis.call('HMSET', key, 'name', name, 'data', cjson.encode(data), 'attempts', opts['attempts'] or 1)
        if (opts.delay or 0) > 0 then
            redis.call('ZADD', KEYS[3], opts.delay * 0x1000 + bit.band(jobId, 0xfff), jobId)
        elseif opts.lifo then
            redis.call('RPUSH', KEYS[2], jobId)
        else
            redis.call('LPUSH', KEYS[2], jobId)
        end
        return jobId .. ''";
    let move_to_active = "
        -- Delayed jobs whose time has come wait first.
        local function promote()
            local member, score = unpack(redis.call('ZPOPMIN', KEYS[3]))
            if member then redis.call('LPUSH', KEYS[2], member) end
            return score and score / 0x1000
        end
        promote()
        local jobId = redis.call('RPOP', KEYS[2])
        if not jobId then return nil end
        redis.call('LPUSH', KEYS[4], jobId)
        local fields = redis.call('HGETALL', 'queue:' .. jobId)
        local job = {}
        for i = 1, #fields, 2 do job[fields[i]] = fields[i + 1] end
        job.data = cjson.decode(job.data)
        return {jobId, job.name, job.data.to, #job.data.list, cmsgpack.pack(job.data.list)}";
    let mut store = Store::default();
    let keys = QUEUE.map(str::as_bytes);
    let mut run = |script: &str, arguments: &[&[u8]]| {
        show(
            &reply(&mut store, script.as_bytes(), &keys, arguments, Limits::default())
                .expect("within the limits"),
        )
    };
    let data = br#"{"to":"bob@example.com","list":[1,"two",null]}"#;
    // {attempts = 3}, {delay = 5}, {lifo = true}
    assert_eq!(run(add, &[b"mail", data, b"\x81\xa8attempts\x03"]), "\"1\"");
    assert_eq!(run(add, &[b"later", data, b"\x81\xa5delay\x05"]), "\"2\"");
    assert_eq!(run(add, &[b"first", data, b"\x81\xa4lifo\xc3"]), "\"3\"");
    let rest = r#""bob@example.com", 3, "\x93\x01\xa3two\xc0""#;
    assert_eq!(run(move_to_active, &[]), format!(r#"["3", "first", {rest}]"#));
    assert_eq!(run(move_to_active, &[]), format!(r#"["1", "mail", {rest}]"#));
    assert_eq!(run(move_to_active, &[]), format!(r#"["2", "later", {rest}]"#));
    assert_eq!(run(move_to_active, &[]), "nil");
}

#[test]
fn a_script_may_log() {
    let mut store = Store::default();
    run(&mut store, "redis.log(redis.LOG_WARNING, 'low on', 5, 'tokens')", &[], &[]);
    assert_eq!(store.logged, ["3 low on 5 tokens"]);
}
