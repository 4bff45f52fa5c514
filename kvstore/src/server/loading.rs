//! Answers Redis clients while the node starts: `INFO` shows the progress, and other commands fail with
//! `-LOADING`.

use std::{convert::Infallible, io, time::Duration};

use bytes::{Buf as _, BytesMut};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use paxos_transports::internal::{Evictable, Ticket};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::sleep,
};

use crate::{
    net::{Accepted, ListenerSet},
    platform::{Stage, Startup},
    resp::{Limits, Parser, is, write},
};

/// A further client replaces one of these.
const MAX_CONNECTIONS: usize = 256;
const MAX_COMMAND_BYTES: usize = 64 << 10;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Dropping the future closes its connections.
pub(crate) async fn serve(listeners: &ListenerSet, startup: &Startup) -> Infallible {
    startup.grace_ended().await;
    let mut connections = FuturesUnordered::new();
    let evictable = Evictable::default();
    loop {
        tokio::select! {
            biased;
            Some(_) = connections.next() => {}
            Some(_) = evictable.evict(), if connections.len() >= MAX_CONNECTIONS => drop(connections.next().await),
            accepted = listeners.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((incoming, peer)) => connections.push(evictable.add(peer.ip(), |ticket| answer(incoming, startup, ticket))),
                Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
            },
        }
    }
}

async fn answer(incoming: Box<dyn Accepted>, startup: &Startup, _ticket: Ticket) -> io::Result<()> {
    let mut stream = incoming.establish().await?;
    let mut parser = Parser::new(Limits { max_command_bytes: MAX_COMMAND_BYTES, ..Limits::default() });
    let mut input = BytesMut::with_capacity(4 << 10);
    while stream.read_buf(&mut input).await? > 0 {
        let parsed = parser.parse(&mut input);
        let stage = startup.stage();
        let mut replies = BytesMut::new();
        for index in 0..parser.len() {
            if is(parser.command(index, &input).get(0), "INFO") {
                write::bulk(&mut replies, info(&stage).as_bytes());
            } else {
                write::error(&mut replies, &format!("LOADING {stage}"));
            }
        }
        if parsed.is_err() {
            write::error(&mut replies, &format!("LOADING {stage}"));
        }
        stream.write_all(&replies).await?;
        stream.flush().await?;
        parsed.map_err(io::Error::other)?;
        input.advance(parser.consumed());
        parser.clear();
    }
    Ok(())
}

fn info(Stage { activity, loaded_bytes, total_bytes, .. }: &Stage) -> String {
    let percent = *loaded_bytes as f64 * 100.0 / (*total_bytes).max(1) as f64;
    format!(
        "# Persistence\r\nloading:1\r\nloading_stage:{activity}\r\nloading_total_bytes:{total_bytes}\r\n\
         loading_loaded_bytes:{loaded_bytes}\r\nloading_loaded_perc:{percent:.2}\r\n"
    )
}
