//! A typed service with one counter, which clients reach with `INCR` and `GET`.

use std::{cell::Cell, io, panic, time::Duration};

use bytes::BytesMut;
use paxos::{
    service::{Handle, Replica},
    typed::TypedStateMachine,
};
use paxos_server::{
    Server,
    net::{Accepted, ListenerSet},
    node::Clients,
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    task::JoinSet,
};

use crate::resp::{Value, write};

pub(super) const NAME: &str = "counter";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counter {
    value: i64,
    /// No command changes it, so a replay always gives 0.
    flaws: Cell<u32>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Query {
    Value,
    /// Flips these bits first, like a fault of the memory of the replica that answers.
    Flaws(u32),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Command {
    Increment,
    Poison,
}

impl TypedStateMachine for Counter {
    type Command = Command;
    type Reply = i64;
    type Query = Query;
    type Answer = i64;

    fn apply(&mut self, command: Command) -> i64 {
        match command {
            Command::Increment => self.value += 1,
            // Unlike `panic!`, this bypasses the hook that fails the run.
            Command::Poison => panic::resume_unwind(Box::new("a poison command")),
        }
        self.value
    }

    fn query(&self, query: Query) -> i64 {
        match query {
            Query::Value => self.value,
            Query::Flaws(flipped) => {
                self.flaws.update(|flaws| flaws ^ flipped);
                self.flaws.get().into()
            }
        }
    }
}

pub(super) fn server(address: String) -> Server<Replica<Counter>> {
    Server::in_memory(NAME, Counter::default()).listen(move |ports| {
        let port = ports.bind("--resp", &address)?;
        ports.serve("clients", Duration::from_secs(1), |clients| accept(port.listeners, clients));
        Ok(())
    })
}

async fn accept(listeners: ListenerSet, clients: Clients<Replica<Counter>>) {
    let Some(counter) = clients.loaded().await else { return };
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            () = clients.draining() => return,
            Ok((client, _)) = listeners.accept() => connections.spawn(answer(client, counter.handle())),
        };
    }
}

async fn answer(client: Box<dyn Accepted>, counter: Handle<Counter>) -> io::Result<()> {
    let mut connection = client.establish().await?;
    let mut input = BytesMut::new();
    while connection.read_buf(&mut input).await? > 0 {
        while let Some(Value::Array(words)) = Value::take(&mut input).map_err(io::Error::other)? {
            let result = match &*words[0].to_text() {
                "INCR" => counter.call(&Command::Increment).await,
                _ => counter.query(&Query::Value).await,
            };
            let mut reply = BytesMut::new();
            match result {
                Ok(value) => write::integer(&mut reply, value),
                Err(_) => write::error(&mut reply, "UNKNOWN"),
            }
            connection.write_all(&reply).await?;
        }
    }
    Ok(())
}
