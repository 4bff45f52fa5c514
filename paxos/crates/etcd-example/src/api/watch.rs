//! Watches that resume from a revision. The library's watch only wakes a stream, which then reads the store's log.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::sync::mpsc;
use tonic::{Code, Request, Response, Result, Status, Streaming, async_trait};

use super::errors::{failed, rejected, unsupported};
use super::node::{Api, CURRENT, LOCAL};
use super::pages::Pages;
use crate::pb::{watch_request::Change, *};
use crate::store::Query;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const MAX_WATCHES_PER_STREAM: usize = 100_000;
/// How many requests of a stream share one linearizable read.
const REQUEST_BATCH: usize = 256;
/// The id of a response that concerns the whole stream.
const NO_WATCH: i64 = -1;

#[derive(Clone)]
pub(super) struct Watches {
    api: Api,
    pages: Arc<Pages>,
}

impl Watches {
    pub(super) fn new(api: Api) -> Self {
        Self { api, pages: Arc::default() }
    }
}

#[async_trait]
impl watch_server::Watch for Watches {
    type WatchStream = BoxStream<'static, Result<WatchResponse>>;

    async fn watch(&self, requests: Request<Streaming<WatchRequest>>) -> Result<Response<Self::WatchStream>> {
        // The port cannot see this queue, so it must stay short.
        let (client, mut responses) = mpsc::channel(1);
        let mut session = Session {
            node: self.clone(),
            client: client.clone(),
            watches: BTreeMap::new(),
            next_id: 0,
            revision: 0,
            wants_progress: false,
        };
        tokio::spawn(async move {
            tokio::select! {
                Err(status) = session.run(requests.into_inner()) => drop(client.send(Err(status)).await),
                () = client.closed() => {}
            }
        });
        Ok(Response::new(Box::pin(stream::poll_fn(move |context| responses.poll_recv(context)))))
    }
}

/// One stream.
struct Session {
    node: Watches,
    client: mpsc::Sender<Result<WatchResponse>>,
    watches: BTreeMap<i64, WatchCreate>,
    next_id: i64,
    /// All watches have got their events up to here.
    revision: i64,
    wants_progress: bool,
}

impl Session {
    /// Fails if this node falls behind the cluster. The client then resumes on another.
    async fn run(&mut self, requests: Streaming<WatchRequest>) -> Result<()> {
        let mut requests = requests.ready_chunks(REQUEST_BATCH);
        let mut revisions = self.node.api.store.watch(&Query::Revision);
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        loop {
            tokio::select! {
                next = revisions.next() => match next.map_err(failed) {
                    // The watch tries again. A client would not resume the stream after this status.
                    Err(status) if status.code() == Code::ResourceExhausted => {}
                    next => self.advance(next?.map_err(rejected)?.0).await?,
                },
                Some(requests) = requests.next() => self.serve(requests).await?,
                _ = ticks.tick() => {
                    for (&id, _) in self.watches.iter().filter(|(_, it)| it.progress_notify && self.has_begun(it)) {
                        self.send(self.response(id, self.revision)).await?;
                    }
                }
            }
            if self.wants_progress && self.watches.values().all(|watch| self.has_begun(watch)) {
                self.wants_progress = false;
                self.send(self.response(NO_WATCH, self.revision)).await?;
            }
        }
    }

    /// A client resumes after the revision of a notification, so that must be exactly where its watch is.
    const fn has_begun(&self, watch: &WatchCreate) -> bool {
        watch.start_revision <= self.revision + 1
    }

    async fn serve(&mut self, requests: Vec<Result<WatchRequest>>) -> Result<()> {
        let retained: Page = self.node.api.query_for_stream(CURRENT, Query::Revision).await?;
        self.advance(retained.through).await?;
        for request in requests {
            match request?.change.ok_or_else(|| unsupported("this request"))? {
                Change::Create(watch) => self.create(watch, retained.from).await?,
                Change::Cancel(cancel) => self.cancel(self.response(cancel.watch_id, self.revision)).await?,
                Change::Progress(_) => self.wants_progress = true,
            }
        }
        Ok(())
    }

    async fn create(&mut self, mut watch: WatchCreate, compacted: i64) -> Result<()> {
        if watch.fragment || watch.watch_id != 0 || watch.filters().count() < watch.filters.len() {
            return Err(unsupported("the options `fragment` and `watch_id`, or this filter"));
        } else if self.watches.len() >= MAX_WATCHES_PER_STREAM {
            return Err(Status::resource_exhausted("the stream has too many watches"));
        }
        let id = self.next_id;
        let from = if watch.start_revision > 0 { watch.start_revision } else { self.revision + 1 };
        watch.start_revision = from;
        self.watches.insert(id, watch);
        self.next_id += 1;
        self.send(WatchResponse { created: true, ..self.response(id, self.revision) }).await?;
        if from < compacted {
            return self
                .cancel(WatchResponse { compact_revision: compacted, ..self.response(id, self.revision) })
                .await;
        }
        self.catch_up(id, from).await
    }

    async fn cancel(&mut self, response: WatchResponse) -> Result<()> {
        self.watches.remove(&response.watch_id);
        self.send(WatchResponse { canceled: true, ..response }).await
    }

    async fn advance(&mut self, revision: i64) -> Result<()> {
        let from = self.revision + 1;
        self.revision = self.revision.max(revision);
        self.catch_up(0, from).await
    }

    /// Sends the events of the revisions `from..=self.revision` to the watches from `first_id` on.
    async fn catch_up(&mut self, first_id: i64, mut from: i64) -> Result<()> {
        while from <= self.revision && self.watches.range(first_id..).next().is_some() {
            let is_wanted =
                |event: &Event| self.watches.range(first_id..).any(|(_, watch)| selects(watch, event));
            let page = self.node.pages.get(&self.node.api, from, is_wanted).await?;
            let through = page.through.min(self.revision);
            let mut ended = Vec::new();
            for (&id, watch) in self.watches.range(first_id..) {
                let revisions = from.max(watch.start_revision)..=through;
                if !revisions.is_empty() && *revisions.start() < page.from {
                    ended.push(WatchResponse { compact_revision: page.from, ..self.response(id, through) });
                    continue;
                }
                let selected = page
                    .events
                    .iter()
                    .filter(|it| revisions.contains(&revision_of(it)) && selects(watch, it));
                match self.deliver(id, watch.prev_kv, selected.collect(), through).await {
                    Err(status) if status.code() == Code::InvalidArgument => {
                        ended.push(WatchResponse {
                            cancel_reason: status.message().into(),
                            ..self.response(id, through)
                        });
                    }
                    result => result?,
                }
            }
            for response in ended {
                self.cancel(response).await?;
            }
            from = from.max(through + 1);
        }
        Ok(())
    }

    /// Previous values are loaded only here, and for one revision at a time. That fails if they exceed the limit of a query.
    async fn deliver(&self, id: i64, wants_previous: bool, events: Vec<&Event>, through: i64) -> Result<()> {
        for events in events.chunk_by(|one, next| !wants_previous || revision_of(one) == revision_of(next)) {
            let mut events: Vec<_> = events.iter().copied().cloned().collect();
            let mut versions = Vec::new();
            let mut places = Vec::new();
            for Event { kv, prev_kv, .. } in &mut events {
                if let (Some(kv), Some(previous), true) = (kv, prev_kv.take(), wants_previous) {
                    versions.push((previous.mod_revision, kv.key.clone()));
                    places.push(prev_kv);
                }
            }
            if !versions.is_empty() {
                let RangeResponse { kvs, .. } =
                    self.node.api.query_for_stream(LOCAL, Query::Versions(versions)).await?;
                places.into_iter().zip(kvs).for_each(|(place, kv)| *place = (kv.version > 0).then_some(kv));
            }
            self.send(WatchResponse { events, ..self.response(id, through) }).await?;
        }
        Ok(())
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse { header: Some(self.node.api.header(revision)), watch_id, ..WatchResponse::default() }
    }

    async fn send(&self, response: WatchResponse) -> Result<()> {
        self.client.send(Ok(response)).await.map_err(|_| Status::cancelled("the client has left"))
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn selects(watch: &WatchCreate, event: &Event) -> bool {
    let is_within = |kv: &KeyValue| match *watch.range_end {
        [] => kv.key == watch.key,
        [0] => kv.key >= watch.key,
        _ => kv.key >= watch.key && kv.key < watch.range_end,
    };
    event.kv.as_ref().is_some_and(is_within) && !watch.filters.contains(&event.r#type)
}
