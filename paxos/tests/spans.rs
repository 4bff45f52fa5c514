//! The `tracing` spans of a command. This is a separate binary because, if another test reaches a span for
//! the first time while the subscriber is being installed, the subscriber can miss that span permanently.

use std::{
    collections::BTreeMap,
    fmt, mem,
    sync::{Arc, Mutex},
};

use paxos::{ClusterId, GroupId, Member, Membership, Node, NodeId, node::Config, storage::Owner};
use paxos::{
    service::{Machine, Origin, Replica},
    typed::TypedStateMachine,
};
use paxos_backends::Memory;
use paxos_transports::Network;
use tracing::{
    Instrument as _, Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
};
use tracing_subscriber::{
    Layer, Registry,
    layer::{Context, SubscriberExt},
    registry::LookupSpan,
};

#[path = "node/doubles/gate.rs"]
#[expect(dead_code, reason = "only the node tests use the gate")]
mod doubles;
#[path = "node/list.rs"]
#[expect(dead_code, reason = "only the node tests use the gate")]
mod list;

/// The events of command spans, one line each.
#[derive(Clone, Default)]
struct Spans(Arc<Mutex<Vec<String>>>);

#[derive(Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}

impl Spans {
    fn note(&self, line: String) {
        self.0.lock().unwrap().push(line);
    }

    fn take(&self) -> Vec<String> {
        mem::take(&mut *self.0.lock().unwrap())
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Spans {
    fn on_new_span(&self, attributes: &Attributes<'_>, _: &Id, context: Context<'_, S>) {
        if attributes.metadata().target() == "paxos::command" {
            let mut fields = Fields::default();
            attributes.record(&mut fields);
            let parent = context.lookup_current().map_or("nothing", |span| span.name());
            let commands = &fields.0["commands"];
            self.note(format!("{} of {commands} in {parent}", attributes.metadata().name()));
        }
    }

    fn on_record(&self, _: &Id, values: &Record<'_>, _: Context<'_, S>) {
        let mut fields = Fields::default();
        values.record(&mut fields);
        self.note(format!("has a {}", fields.0.into_keys().collect::<String>()));
    }

    fn on_follows_from(&self, span: &Id, follows: &Id, context: Context<'_, S>) {
        let name = |id| context.span(id).map_or("nothing", |span| span.name());
        self.note(format!("{} follows from {}", name(span), name(follows)));
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let span = context.span(&id).unwrap();
        if span.metadata().target() == "paxos::command" {
            self.note(format!("{} ends", span.name()));
        }
    }
}

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Nothing;

impl TypedStateMachine for Nothing {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}

#[tokio::test(start_paused = true)]
async fn a_command_is_traced_from_proposal_to_reply() {
    let spans = Spans::default();
    tracing::subscriber::set_global_default(Registry::default().with(spans.clone())).unwrap();
    let owner = Owner { cluster: ClusterId::from_name("spans"), node: NodeId(1) };
    let config = Config { storage_thread: false, seed: Some(1), ..Config::default() };
    let transport = Network::new().transport(NodeId(1));
    let node = Node::spawn(config, Memory::volatile(owner), transport).await.unwrap();
    let members = Membership::new([Member::voter(NodeId(1), "")]);
    let group = node.add_group(GroupId(1), members, list::List::default()).await.unwrap();
    group.propose("the group has a leader".into()).await.unwrap();
    spans.take();
    let proposed = tracing::info_span!("request").in_scope(|| group.propose("x".into()));
    proposed.await.unwrap();
    assert_eq!(
        spans.take(),
        [
            "propose of 1 in request",
            "apply of 1 in nothing",
            "has a slot",
            "apply follows from propose",
            "propose ends",
            "apply ends",
        ]
    );

    let members = Origin::Members(Membership::new([Member::voter(NodeId(1), "")]));
    let service = Replica::start(&node, GroupId(2), members, Machine::new(Nothing)).await.unwrap().handle();
    service.call(&()).await.unwrap();
    spans.take();
    let calls = (0..640).map(|_| service.call(&()).instrument(tracing::info_span!("request")));
    calls.collect::<tokio::task::JoinSet<_>>().join_all().await;
    assert_eq!(spans.take().iter().filter(|line| *line == "propose of 1 in request").count(), 640);
}
