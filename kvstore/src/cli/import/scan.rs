//! Reads a server with `SCAN` and `DUMP`, which hosted services allow when they forbid `SYNC`.

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};

use super::{
    connection::Connection,
    sink::{Sink, unix_millis},
};
use crate::{
    net::ErrorCode,
    rdb::{self, Key},
    resp::{Value, write::command},
};

/// The `COUNT` of each `SCAN`, and so the number of `DUMP` replies that the server may have to buffer.
const SCAN_COUNT: &str = "200";
/// The limit on probing for databases, because some proxies accept any database number.
const MAX_PROBED_DATABASES: u64 = 256;

/// Reads every key that exists from start to end of the scan. Values are not from one point in time.
pub(super) fn read(server: &mut Connection, sink: &mut Sink) -> Result<()> {
    let replication = server.info("replication")?.unwrap_or_default();
    ensure!(
        replication.get("master_link_status").is_none_or(|status| status == "up"),
        "this replica is disconnected from its primary, so its data may be stale"
    );
    // `PEXPIRETIME` (Redis 7) is exact; `PTTL` is off by the time that the reply takes.
    let has_expiretime = matches!(server.call(&["PEXPIRETIME", ""])?, Value::Integer(_));
    let mut selected = 0;
    for database in databases(server)? {
        if database != selected
            && let Value::Error(error) = server.call(&["SELECT", &database.to_string()])?
        {
            sink.report.missing(format!("database {database}: {error}"));
            continue;
        }
        selected = database;
        let mut cursor = "0".to_owned();
        loop {
            let keys;
            (cursor, keys) = scan(server, &cursor)?;
            dump(server, database, &keys, has_expiretime, sink)?;
            if cursor == "0" {
                break;
            }
        }
    }
    read_libraries(server, sink)
}

fn read_libraries(server: &mut Connection, sink: &mut Sink) -> Result<()> {
    let reply = server.call(&["FUNCTION", "DUMP"])?;
    if let Value::Bulk(payload) = &reply {
        let sources =
            rdb::functions::decode(payload, usize::MAX).context("invalid reply to FUNCTION DUMP")?;
        return sources.iter().try_for_each(|source| sink.add_library(source));
    }
    // The command is disabled or denied, or the server is older than Redis 7 and has no functions.
    let Some(memory) = server.info("memory")? else {
        sink.report.warn("FUNCTION DUMP is not available; any functions in the source were not imported");
        return Ok(());
    };
    if memory.number("number_of_libraries") > Some(0) {
        sink.report.missing(format!("the function libraries; FUNCTION DUMP failed: {}", reply.to_text()));
    }
    Ok(())
}

/// The databases that may have keys. Leaves database 0 selected.
fn databases(server: &mut Connection) -> Result<Vec<u64>> {
    let mut databases = vec![0];
    if let Some(info) = server.info("keyspace")? {
        databases.extend(info.numbered("db").map(|(number, _)| number).filter(|number| *number > 0));
        return Ok(databases);
    }
    for database in 1..MAX_PROBED_DATABASES {
        match server.call(&["SELECT", &database.to_string()])? {
            Value::Error(error) if ErrorCode::of(&error) == ErrorCode::NoPerm => {
                bail!("cannot tell which databases have keys; allow INFO or SELECT for this user")
            }
            Value::Error(_) => break,
            _ => databases.push(database),
        }
    }
    server.call(&["SELECT", "0"])?;
    Ok(databases)
}

/// One page of keys, and the next cursor.
fn scan(server: &mut Connection, cursor: &str) -> Result<(String, Vec<Bytes>)> {
    let reply = server.call(&["SCAN", cursor, "COUNT", SCAN_COUNT])?;
    let Value::Array(page) = &reply else { bail!("SCAN failed: {}", reply.to_text()) };
    let [cursor, Value::Array(keys)] = &page[..] else { bail!("malformed reply to SCAN") };
    let keys = keys.iter().map(|key| match key {
        Value::Bulk(key) => Ok(key.clone()),
        _ => bail!("malformed reply to SCAN"),
    });
    Ok((cursor.to_text(), keys.collect::<Result<_>>()?))
}

fn dump(
    server: &mut Connection,
    database: u64,
    keys: &[Bytes],
    has_expiretime: bool,
    sink: &mut Sink,
) -> Result<()> {
    let mut pipeline = BytesMut::new();
    for key in keys {
        command(&mut pipeline, &[b"DUMP", key]);
        command(&mut pipeline, &[if has_expiretime { b"PEXPIRETIME" } else { b"PTTL" }, key]);
    }
    server.send(&pipeline)?;
    let base = if has_expiretime { 0 } else { unix_millis() };
    for key in keys {
        match (server.reply()?, server.reply()?) {
            // Deleted or expired since `SCAN` returned it.
            (Value::Null, _) | (_, Value::Integer(-2)) => {}
            (Value::Bulk(payload), Value::Integer(expiry)) => match rdb::read_whole_dump(&payload) {
                Ok((value, extras)) => {
                    let deadline = u64::try_from(expiry).ok().map(|millis| base + millis);
                    sink.add(Key { database, name: key.to_vec(), deadline, value }, &extras)?;
                }
                Err(rdb::RdbError::Newer { what, .. }) => sink.report.skip(what, key),
                Err(_) => sink.report.skip("key with a corrupt DUMP payload", key),
            },
            (Value::Error(error), _) | (_, Value::Error(error)) => {
                let code = error.split(' ').next().unwrap_or_default();
                // These errors are specific to the key. Any other error would repeat for every key.
                let is_about_key = match ErrorCode::of(&error) {
                    ErrorCode::Moved | ErrorCode::Ask => true,
                    ErrorCode::NoPerm => !error.contains("command"),
                    _ => false,
                };
                ensure!(is_about_key, "{error}");
                sink.report.skip(format!("key for which the source replied {code}"), key);
            }
            _ => bail!("malformed reply to DUMP"),
        }
    }
    Ok(())
}
