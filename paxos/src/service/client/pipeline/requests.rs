//! The half of a pipeline that submits requests.

use std::{fmt, future::poll_fn, marker::PhantomData, sync::Arc};

use tokio::sync::{Semaphore, mpsc};

use super::{
    error::PipelineError,
    responses::{Queued, Responses},
    sender::{Request, Sender},
};
use crate::{
    node::Read,
    service::{client::handle::Handle, error::rejected},
    support::hash,
    typed::{Service, encode_query},
};

/// For the requests without a response. A larger one waits until it is alone.
const MAX_BYTES: usize = 4 << 20;
/// About what a request takes in addition to its content and its tag.
const REQUEST_BYTES: usize = 256;

/// Submits the requests of one client, which take effect and are answered in that order. Each has a tag of
/// the type `T`, which its [response](Responses) returns.
///
/// Get one from [`Handle::pipeline`], and run both halves concurrently: requests are sent only while
/// [`Responses::next`] is awaited. After this half is dropped, the other returns the remaining responses, and
/// then ends.
pub struct Pipeline<S, T = ()> {
    queue: mpsc::UnboundedSender<Queued<T>>,
    capacity: Arc<Semaphore>,
    service: PhantomData<fn(S)>,
}

impl<S: Service> Handle<S> {
    /// Starts a pipeline, for a connection whose requests have one order. That sends nothing.
    ///
    /// ```
    /// # use paxos::{Read, service::{Handle, PipelineError, Response}, typed::Service};
    /// # async fn example<S: Service<Command = u64, Query = ()>>(handle: Handle<S>) -> Result<(), PipelineError> {
    /// let (mut pipeline, mut responses) = handle.pipeline();
    /// let submit = async move {
    ///     pipeline.call("add", &5).await?;
    ///     pipeline.query("get", Read::Linearizable, &()).await
    /// };
    /// let receive = async {
    ///     while let Some((position, response)) = responses.next().await? {
    ///         if let Response::Reply(tag, _) | Response::Answer(tag, _) = response {
    ///             println!("{tag} at {position}");
    ///         }
    ///     }
    ///     Ok(())
    /// };
    /// tokio::try_join!(submit, receive)?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn pipeline<T>(&self) -> (Pipeline<S, T>, Responses<S, T>) {
        self.pipeline_with(Sender::new(self.route.clone(), 0))
    }

    /// Like [`pipeline`](Self::pipeline), and *fences* any other pipeline with this name, on any node: once
    /// this has returned, none of its calls is executed. That takes one command, and dropping the responses
    /// another.
    ///
    /// The name identifies a client that may move to another node. Whoever knows it can end that client's
    /// pipeline. The one that opens last wins, so the client must not send calls before it has learned that
    /// this has returned.
    pub async fn named_pipeline<T>(
        &self,
        name: impl AsRef<[u8]>,
    ) -> Result<(Pipeline<S, T>, Responses<S, T>), PipelineError> {
        let mut sender = Sender::new(self.route.clone(), hash::of_bytes(name.as_ref()).max(1));
        sender.push(Request::Open);
        poll_fn(|cx| sender.poll_next(cx)).await?;
        Ok(self.pipeline_with(sender))
    }

    fn pipeline_with<T>(&self, sender: Sender) -> (Pipeline<S, T>, Responses<S, T>) {
        let (queue, queued) = mpsc::unbounded_channel();
        let capacity = Arc::new(Semaphore::new(MAX_BYTES));
        let responses = Responses::new(self.clone(), sender, queued, capacity.clone());
        (Pipeline { queue, capacity, service: PhantomData }, responses)
    }
}

impl<S: Service, T> Pipeline<S, T> {
    /// Submits a command, which is executed exactly once if all earlier requests succeed, and otherwise not
    /// at all. Waits while the requests without a response have 4 MiB. If the future is dropped before that,
    /// nothing is submitted.
    ///
    /// # Errors
    ///
    /// Only [`Ended`](PipelineError::Ended). The cause is among the responses.
    pub fn call(
        &mut self,
        tag: T,
        command: &S::Command,
    ) -> impl Future<Output = Result<(), PipelineError>> + use<'_, S, T> {
        let request = match Handle::<S>::encode(command) {
            // Only a `Machine` knows pipelines.
            Ok((command, version)) => Request::Call(command, version.max(1)),
            Err(error) => Request::Invalid(error),
        };
        self.submit(tag, request)
    }

    /// Likewise for a query. Even a stale one sees all earlier calls and responses, and none sees a later
    /// call. The node's commands wait while it runs.
    pub fn query(
        &mut self,
        tag: T,
        read: Read,
        query: &S::Query,
    ) -> impl Future<Output = Result<(), PipelineError>> + use<'_, S, T> {
        let request = match encode_query(query) {
            Ok(query) => Request::Query(read, query),
            Err(error) => Request::Invalid(rejected(error)),
        };
        self.submit(tag, request)
    }

    async fn submit(&mut self, tag: T, request: Request) -> Result<(), PipelineError> {
        let content = match &request {
            Request::Call(command, _) => command.len(),
            Request::Query(_, query) => query.len(),
            Request::Open | Request::Invalid(_) => 0,
        };
        let bytes = (REQUEST_BYTES + size_of::<T>() + content).min(MAX_BYTES);
        self.capacity.acquire_many(bytes as u32).await.map_err(|_| PipelineError::Ended)?.forget();
        self.queue.send(Queued { tag, bytes, request }).map_err(|_| PipelineError::Ended)
    }
}

impl<S, T> fmt::Debug for Pipeline<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pipeline").finish_non_exhaustive()
    }
}
