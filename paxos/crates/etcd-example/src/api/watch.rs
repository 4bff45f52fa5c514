//! Watches that resume from a revision. The library's watch only wakes a stream, which then reads the store's log.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::stream::{self, BoxStream};
use tokio::sync::{Mutex, mpsc};
use tonic::{Request, Response, Result, Status, Streaming, async_trait};

use super::errors::{failed, rejected, unsupported};
use super::node::{Api, CURRENT, LOCAL};
use crate::pb::{watch_request::Change, *};
use crate::store::Query;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const MAX_WATCHES_PER_STREAM: usize = 100_000;
/// The id of a response that concerns the whole stream.
const NO_WATCH: i64 = -1;

#[derive(Clone)]
pub(super) struct Watches {
    api: Api,
    /// Most streams are up to date, and need the same page.
    newest: Arc<Mutex<Arc<Page>>>,
}

impl Watches {
    pub(super) fn new(api: Api) -> Self {
        Self { api, newest: Arc::default() }
    }

    async fn page(&self, from: i64) -> Result<Arc<Page>> {
        let read = async || self.api.query(LOCAL, Query::Events { from }).await.map(Arc::new);
        let mut newest = self.newest.lock().await;
        if from > newest.through {
            *newest = read().await?;
        } else if from < newest.from {
            drop(newest);
            return read().await;
        }
        Ok(Arc::clone(&newest))
    }
}

#[async_trait]
impl watch_server::Watch for Watches {
    type WatchStream = BoxStream<'static, Result<WatchResponse>>;

    async fn watch(&self, requests: Request<Streaming<WatchRequest>>) -> Result<Response<Self::WatchStream>> {
        let (client, mut responses) = mpsc::channel(16);
        let mut session =
            Session { node: self.clone(), client: client.clone(), watches: BTreeMap::new(), next_id: 0 };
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
    /// The `start_revision` of each is the next one that it needs.
    watches: BTreeMap<i64, WatchCreate>,
    next_id: i64,
}

impl Session {
    /// Fails if this node falls behind the cluster. The client then resumes on another.
    async fn run(&mut self, mut requests: Streaming<WatchRequest>) -> Result<()> {
        let mut revisions = self.node.api.store.watch(&Query::Revision);
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        let mut revision = 0;
        let mut is_open = true;
        let mut wants_progress = false;
        loop {
            let mut is_tick = false;
            tokio::select! {
                next = revisions.next() => revision = revision.max(next.map_err(failed)?.map_err(rejected)?.0),
                _ = ticks.tick() => is_tick = true,
                request = requests.message(), if is_open => match request?.map(|it| it.change) {
                    Some(Some(Change::Create(watch))) => revision = revision.max(self.create(watch).await?),
                    Some(Some(Change::Cancel(cancel))) => self.cancel(cancel.watch_id, revision, 0).await?,
                    Some(Some(Change::Progress(_))) => wants_progress = true,
                    Some(None) => return Err(unsupported("this request")),
                    None => is_open = false,
                },
            }
            revision = self.catch_up(revision).await?;
            // A client resumes after the revision of a notification, so that must be exactly where its watch is.
            let is_level = |watch: &WatchCreate| watch.start_revision == revision + 1;
            for (&id, _) in
                self.watches.iter().filter(|(_, it)| is_tick && it.progress_notify && is_level(it))
            {
                self.send(self.response(id, revision)).await?;
            }
            if wants_progress && revision > 0 && self.watches.values().all(is_level) {
                wants_progress = false;
                self.send(self.response(NO_WATCH, revision)).await?;
            }
        }
    }

    /// Returns the current revision.
    async fn create(&mut self, mut watch: WatchCreate) -> Result<i64> {
        if watch.fragment || watch.watch_id != 0 || watch.filters().count() < watch.filters.len() {
            return Err(unsupported("the options `fragment` and `watch_id`, or this filter"));
        } else if self.watches.len() >= MAX_WATCHES_PER_STREAM {
            return Err(Status::resource_exhausted("the stream has too many watches"));
        }
        let HeaderResponse { header } = self.node.api.query(CURRENT, Query::Revision).await?;
        let revision = header.unwrap_or_default().revision;
        watch.start_revision = if watch.start_revision > 0 { watch.start_revision } else { revision + 1 };
        self.watches.insert(self.next_id, watch);
        self.send(WatchResponse { created: true, ..self.response(self.next_id, revision) }).await?;
        self.next_id += 1;
        Ok(revision)
    }

    async fn cancel(&mut self, id: i64, revision: i64, compact_revision: i64) -> Result<()> {
        self.watches.remove(&id);
        self.send(WatchResponse { canceled: true, compact_revision, ..self.response(id, revision) }).await
    }

    /// Sends all events up to `revision` at least, and returns the revision that it has reached.
    async fn catch_up(&mut self, mut revision: i64) -> Result<i64> {
        while let Some(from) =
            self.watches.values().map(|it| it.start_revision).min().filter(|from| *from <= revision)
        {
            let page = self.node.page(from).await?;
            revision = revision.max(page.through);
            let behind = self.watches.iter().filter(|(_, watch)| watch.start_revision <= page.through);
            for id in behind.map(|(id, _)| *id).collect::<Vec<_>>() {
                let Some(watch) = self.watches.get_mut(&id) else { continue };
                if watch.start_revision < page.from {
                    self.cancel(id, page.through, page.from).await?;
                    continue;
                }
                let events: Vec<_> = page.events.iter().filter_map(|event| select(watch, event)).collect();
                watch.start_revision = page.through + 1;
                if !events.is_empty() {
                    self.send(WatchResponse { events, ..self.response(id, page.through) }).await?;
                }
            }
        }
        Ok(revision)
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse { header: Some(self.node.api.header(revision)), watch_id, ..WatchResponse::default() }
    }

    async fn send(&self, response: WatchResponse) -> Result<()> {
        self.client.send(Ok(response)).await.map_err(|_| Status::cancelled("the client has left"))
    }
}

fn select(watch: &WatchCreate, event: &Event) -> Option<Event> {
    let kv = event.kv.as_ref()?;
    let is_within = match *watch.range_end {
        [] => kv.key == watch.key,
        [0] => kv.key >= watch.key,
        _ => kv.key >= watch.key && kv.key < watch.range_end,
    };
    let is_wanted =
        is_within && kv.mod_revision >= watch.start_revision && !watch.filters.contains(&event.r#type);
    is_wanted.then(|| Event { prev_kv: event.prev_kv.clone().filter(|_| watch.prev_kv), ..event.clone() })
}
