//! Sequences of unique numbers, over a protocol of text lines: a client sends a name, and receives its next number.
//!
//! Run `cargo run -p paxos-server --example tickets -- demo`, then `echo invoice | nc -N 127.0.0.1 7301`. The other nodes use
//! the next ports.

use std::{collections::BTreeMap, error::Error};

use futures_util::{StreamExt as _, TryStreamExt as _};
use paxos::service::{Replica, Response};
use paxos_server::{Server, net::Connection};
use tokio::io::AsyncWriteExt as _;
use tokio_util::codec::{FramedRead, LinesCodec};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Tickets(BTreeMap<String, u64>);

impl paxos::typed::TypedStateMachine for Tickets {
    type Command = String;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, name: String) -> u64 {
        *self.0.entry(name).and_modify(|last| *last += 1).or_insert(1)
    }

    fn query(&self, (): ()) {}
}

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// A client may send many names without waiting. After a failure, it gets an error, and the connection ends.
async fn answer(replica: Replica<Tickets>, connection: Connection) -> Outcome {
    let draining = connection.draining();
    let (input, mut output) = tokio::io::split(connection);
    let mut names = FramedRead::new(input, LinesCodec::new_with_max_length(100)).take_until(draining);
    let (mut pipeline, mut responses) = replica.handle().pipeline();
    let submit = async move {
        while let Some(name) = names.try_next().await? {
            pipeline.call((), &name).await?;
        }
        Outcome::Ok(())
    };
    let reply = async {
        while let Some((_, Response::Reply((), number))) = responses.next().await? {
            output.write_all(format!("{number}\n").as_bytes()).await?;
        }
        Outcome::Ok(())
    };
    // A bad line ends only `submit`, so that the lines before it get their replies.
    let outcome = tokio::try_join!(async { Ok(submit.await) }, reply).and_then(|(submitted, ())| submitted);
    if let Err(error) = &outcome {
        output.write_all(format!("error: {error}\n").as_bytes()).await?;
    }
    outcome
}

#[derive(clap::Args)]
struct Flags {
    /// The listener for clients
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7301")]
    lines: String,
}

fn main() -> std::process::ExitCode {
    let server = Server::in_memory("tickets", Tickets::default()).flags(|server, Flags { lines }| {
        server.listen(move |ports| {
            ports.accept("clients", ports.bind("--lines", &lines)?, answer);
            Ok(())
        })
    });
    server.main()
}
