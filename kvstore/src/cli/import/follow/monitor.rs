//! Polls a source for its replication offset, which shows how far behind the target is.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};

use super::event::{Event, Events, Sample};
use crate::cli::import::{connection::Connection, url::Url};

const INTERVAL: Duration = Duration::from_millis(200);

/// Fails if the source cannot be monitored, or is not a primary.
pub(super) fn check(url: &Url, timeout: Duration) -> Result<()> {
    let fields = Connection::open(url, timeout)?.info("default")?;
    let fields = fields.context(
        "the source rejected INFO; use a user with +psync +replconf +info, or stop the writers and import \
         without --follow",
    )?;
    sample(Instant::now(), &fields).map(drop)
}

/// Reports samples until the import ends.
pub(super) fn run(url: &Url, timeout: Duration, events: &Events) -> Result<()> {
    while !events.is_closed() {
        // Connection errors are left to the link, which decides when to give up.
        if let Ok(mut connection) = Connection::open(url, timeout) {
            while let (at, Ok(Some(fields))) = (Instant::now(), connection.info("default")) {
                events.send(Event::Sampled(sample(at, &fields)?))?;
                thread::sleep(INTERVAL);
            }
        }
        thread::sleep(INTERVAL);
    }
    Ok(())
}

fn sample(at: Instant, fields: &[(String, String)]) -> Result<Sample> {
    let text = |name: &str| {
        let value = fields.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str());
        value.with_context(|| format!("--follow needs Redis 5 or later, or Valkey: INFO has no field {name}"))
    };
    let number = |name: &str| text(name)?.parse::<u64>().with_context(|| format!("invalid {name} in INFO"));
    // A replica's offset would not prove that the target has all of the primary's writes.
    if text("role")? != "master" {
        bail!(
            "the source is a replica; follow its primary, {}:{}",
            text("master_host")?,
            text("master_port")?
        );
    }
    Ok(Sample {
        at,
        replication_id: text("master_replid")?.to_owned(),
        offset: number("master_repl_offset")?,
        writes: (number("rdb_changes_since_last_save")?, number("rdb_last_save_time")?),
    })
}
