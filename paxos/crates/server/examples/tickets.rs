//! Sequences of unique numbers, over a protocol of text lines: a client sends a name, and receives its next number.
//!
//! Run `cargo run -p paxos-server --example tickets -- demo`, then `echo invoice | nc -N 127.0.0.1 7301`. The other nodes use
//! the next ports.

use std::{collections::BTreeMap, error::Error, time::Duration};

use futures_util::StreamExt as _;
use paxos::service::Replica;
use paxos_server::Server;
use paxos_server::net::{Accepted, ListenerSet};
use paxos_server::node::Clients;
use tokio::{io::AsyncWriteExt as _, task::JoinSet};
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

const MAX_CONNECTIONS: usize = 500;

async fn accept(listeners: ListenerSet, clients: Clients<Replica<Tickets>>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listeners.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((client, _)) => drop(connections.spawn(answer(client, clients.clone()))),
                // The process may be out of file descriptors.
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            },
            Some(_) = connections.join_next() => {}
            () = clients.draining() => break,
        }
    }
    connections.join_all().await;
}

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

async fn answer(client: Box<dyn Accepted>, clients: Clients<Replica<Tickets>>) -> Outcome {
    let tickets = clients.loaded().await.ok_or("the node has stopped")?.handle();
    let mut lines = FramedRead::new(client.establish().await?, LinesCodec::new_with_max_length(100));
    loop {
        let line = tokio::select! {
            line = lines.next() => line,
            () = clients.draining() => None,
        };
        let Some(name) = line else { return Ok(()) };
        let reply = match tickets.call(&name?).await {
            Ok(number) => format!("{number}\n"),
            Err(error) => format!("error: {error}\n"),
        };
        lines.get_mut().write_all(reply.as_bytes()).await?;
    }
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
            let port = ports.bind("--lines", &lines)?;
            ports.serve("clients", Duration::from_secs(5), |clients| accept(port.listeners, clients));
            Ok(())
        })
    });
    server.main()
}
