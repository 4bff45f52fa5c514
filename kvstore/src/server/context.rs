//! The interface of command handlers: how they are declared, and what they work with.

use std::{pin::Pin, pin::pin, time::Duration};

use bytes::{Bytes, BytesMut};
use kvstore_engine::{Command, Flags, Keys, Machine, Operation, Reply};
use serde::Serialize;

use super::{retry::RetryGuard, transaction::Transaction};
use crate::{
    cluster::{Callee, Cluster, GroupSet},
    coordinator::{Caller, Coordinator, Departure, Failure, Request, RequestError, invalid},
    net::Duplex,
    resp::{Args, write},
    services::{
        Services,
        backup::BackupStream,
        catalog::{Catalog, CommandSpec, HELP, Subcommand, Traits},
        clients::Session,
    },
};

/// The layers below the server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Env<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) coordinator: &'a Coordinator,
    pub(crate) services: &'a Services,
    pub(crate) table: &'static Table,
}

impl Env<'_> {
    pub(super) fn caller(self, session: &Session) -> Caller<'_> {
        session.caller(|| self.cluster.version.active())
    }

    /// Sends a request to the other live nodes, and returns their replies. Sends nothing in cluster mode,
    /// because Redis Cluster clients contact each node themselves.
    pub(super) async fn call_other_nodes(
        self,
        request: &[&[u8]],
    ) -> Result<Vec<(Callee, Bytes)>, RequestError> {
        if self.cluster.is_redis_cluster() {
            return Ok(Vec::new());
        }
        let replies = self.cluster.calls.call_all(request).await.map_err(|node| {
            tracing::warn!(%node, "a node is alive but did not answer a request in time");
            RequestError::Unknown(
                "a node did not answer in time, so the command may be incomplete; repeat it",
            )
        })?;
        for (_, reply) in &replies {
            if let Reply::Error(error) = Reply::of(reply) {
                return Err(error.into());
            }
        }
        Ok(replies)
    }

    /// Reports an answered command to the slow log, the latency monitor and the statistics of subcommands.
    pub(super) fn observe(
        self,
        session: &Session,
        spec: &CommandSpec,
        args: Args<'_>,
        failed: bool,
        elapsed: Duration,
    ) {
        self.services.slow_log.observe(elapsed, args, session);
        self.services.latency.observe(elapsed);
        if let Some(subcommand) = spec.subcommand_position(args) {
            self.services.stats.count_subcommand(spec, subcommand, failed, elapsed);
        }
    }

    /// Ends a client's subscriptions, monitoring and tracking.
    pub(super) fn stop_pushes(self, session: &Session) {
        self.services.pubsub.unsubscribe_all(session);
        self.services.monitors.remove(session);
        if session.tracking.is_some() {
            self.services.tracking.disable(session.id);
        }
    }
}

/// `Ok` means that the reply has been written.
pub(crate) type HandlerResult = Result<(), RequestError>;

/// How a command is executed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Run {
    /// By the group of its keys: through the log if it writes, otherwise as a linearizable read.
    Group(&'static Operation),
    /// By a handler on this node.
    Sync(fn(&mut Context<'_>) -> HandlerResult),
    Async(for<'a> fn(&'a mut Context<'_>) -> Pin<Box<dyn Future<Output = HandlerResult> + Send + 'a>>),
    /// In one of the other ways, depending on its arguments.
    Select(fn(Env<'_>, Args<'_>) -> Run),
}

/// Makes a [`Run::Async`] of an `async fn`.
macro_rules! run_async {
    ($handler:path) => {
        $crate::server::context::Run::Async(|cx| Box::pin($handler(cx)))
    };
}
pub(super) use run_async;

/// The flags of commands that are answered whatever state the groups are in.
pub(super) const ALWAYS: Flags = Flags::LOADING.and(Flags::STALE);

/// The declaration of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) spec: CommandSpec,
    run: Run,
}

impl Row {
    pub(super) const fn new(
        name: &'static str,
        arity: isize,
        flags: Flags,
        run: Run,
        summary: &'static str,
    ) -> Self {
        Self::of(Command { name, arity, keys: Keys::NONE, flags, group: "server", summary }, run)
    }

    pub(super) const fn of(command: Command, run: Run) -> Self {
        Self { spec: CommandSpec { index: 0, command, traits: Traits::NONE, subcommands: &[] }, run }
    }

    pub(super) const fn subcommands(mut self, subcommands: &'static [Subcommand]) -> Self {
        self.spec.subcommands = subcommands;
        self
    }

    /// Its group in Redis' documentation.
    pub(super) const fn group(mut self, group: &'static str) -> Self {
        self.spec.command.group = group;
        self
    }

    pub(super) const fn keys(mut self, keys: Keys) -> Self {
        self.spec.command.keys = keys;
        self
    }

    pub(super) const fn traits(mut self, traits: Traits) -> Self {
        self.spec.traits = self.spec.traits.and(traits);
        self
    }
}

/// All commands with their implementations.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) catalog: Catalog,
    /// In the order of `catalog`.
    pub(crate) runs: Vec<Run>,
}

impl Table {
    pub(super) fn new(rows: &[Row]) -> Self {
        Self {
            catalog: Catalog::new(rows.iter().map(|row| row.spec)),
            runs: rows.iter().map(|row| row.run).collect(),
        }
    }

    /// How a command with these arguments is executed; never [`Run::Select`].
    pub(crate) fn resolve(&self, env: Env<'_>, spec: &CommandSpec, args: Args<'_>) -> Run {
        match self.runs[spec.index] {
            Run::Select(select) => select(env, args),
            Run::Group(operation) => Run::Group(operation.resolve(args)),
            run => run,
        }
    }
}

/// The state of a connection that no other task sees.
#[derive(Debug, Default)]
pub(super) struct Local {
    pub(super) transaction: Transaction,
    pub(super) retry: RetryGuard,
    /// The groups that this connection has written to, for `WAIT`.
    pub(super) written: Box<GroupSet>,
    pub(super) backup: Option<BackupStream>,
    /// The masters in the last topology that this connection was given.
    pub(super) masters: Option<std::collections::BTreeSet<paxos::NodeId>>,
    /// When this connection was last asked to read the topology again.
    pub(super) warned_at: Option<tokio::time::Instant>,
    /// Push messages, in RESP3, that must be sent before the current reply.
    pub(super) pushes: BytesMut,
    /// This client has subscribed or unsubscribed, and the other nodes may not have the new counts yet.
    pub(super) has_changed_subscriptions: bool,
}

/// One call of a handler.
pub(crate) struct Context<'a> {
    pub(super) env: Env<'a>,
    pub(super) session: &'a mut Session,
    pub(super) local: &'a mut Local,
    /// Lets a blocked command notice that its client has gone.
    pub(super) socket: &'a dyn Duplex,
    pub(super) spec: &'static CommandSpec,
    /// The command's name is at position 0.
    pub(super) args: Args<'a>,
    /// The name of the subcommand, in lower case and with its arity checked; empty if there is none.
    pub(super) subcommand: &'static str,
    /// The handler writes its reply here, in RESP3.
    pub(super) reply: &'a mut BytesMut,
}

impl<'a> Context<'a> {
    /// Calls the handler, unless the subcommand is invalid or is `HELP`.
    pub(super) async fn call(&mut self, run: Run) -> HandlerResult {
        self.subcommand = self.spec.subcommand(self.args)?;
        match run {
            _ if self.subcommand == HELP.name => self.help(),
            Run::Sync(handler) => handler(self),
            Run::Async(handler) => handler(self).await,
            Run::Group(_) | Run::Select(_) => {
                Err(invalid!("'{}' has no handler on this node", self.spec.name))
            }
        }
    }

    pub(super) fn caller(&self) -> Caller<'_> {
        self.env.caller(self.session)
    }

    /// Runs a closure on a group's keys, at this connection's consistency level.
    pub(super) fn inspect<T: Send + 'static, F: FnOnce(&Machine) -> T + Send + 'static>(
        &self,
        group: usize,
        inspect: F,
    ) -> impl Future<Output = Result<T, RequestError>> + use<'a, T, F> {
        self.env.coordinator.inspect_keys(self.env.coordinator.consistency(self.caller()), group, inspect)
    }

    fn departure(&self) -> Departure<'a> {
        if self.spec.flags.has(Flags::BLOCKING) {
            Departure::AnyClose(self.socket)
        } else {
            Departure::LateClose(self.socket)
        }
    }

    /// Runs `wait`. If the client leaves meanwhile, closes the connection and fails.
    pub(super) async fn while_connected<T>(
        &mut self,
        wait: impl Future<Output = T>,
    ) -> Result<T, RequestError> {
        self.departure().race(pin!(wait)).await.ok_or_else(|| {
            self.session.close();
            self.env.coordinator.explain(&Failure::Departed)
        })
    }

    pub(super) async fn submit(&mut self, group: usize, request: Request) -> Result<Bytes, Failure> {
        let is_write = matches!(request, Request::Write(_));
        let result = self.env.coordinator.submit_unless(self.departure(), group, request).await;
        if matches!(result, Err(Failure::Departed)) {
            self.session.close();
        }
        if is_write && result.as_ref().err().is_none_or(Failure::may_have_executed) {
            self.local.retry.record_write();
            self.local.written.insert(group);
        }
        result
    }

    /// Submits a request for `key`, and turns a failure into its error reply.
    pub(super) async fn execute(
        &mut self,
        group: usize,
        key: &[u8],
        request: Request,
    ) -> Result<Bytes, RequestError> {
        let result = self.submit(group, request).await;
        result.map_err(|failure| {
            self.env.coordinator.explain_for(&failure, group, key, self.session.endpoints.listener)
        })
    }

    /// Publishes a change of the session, and replies `OK`.
    pub(super) fn session_changed(&mut self) -> HandlerResult {
        self.env.services.clients.update(self.session);
        self.ok()
    }

    pub(super) fn ok(&mut self) -> HandlerResult {
        self.raw(write::OK)
    }

    /// Replies with bytes that are already in RESP3.
    #[allow(clippy::unnecessary_wraps, reason = "handlers end with this call")]
    pub(super) fn raw(&mut self, reply: &[u8]) -> HandlerResult {
        self.reply.extend_from_slice(reply);
        Ok(())
    }

    pub(super) fn json(&mut self, value: &impl Serialize) -> HandlerResult {
        write::bulk(self.reply, &serde_json::to_vec(value).map_err(|error| invalid!("{error}"))?);
        Ok(())
    }

    fn help(&mut self) -> HandlerResult {
        let reply = &mut *self.reply;
        let command = self.spec.name.to_uppercase();
        write::array(reply, 3 + 2 * self.spec.subcommands.len());
        write::simple(reply, &format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
        for Subcommand { name, usage, summary, .. } in self.spec.subcommands {
            write::simple(reply, format!("{} {usage}", name.to_uppercase()).trim_end());
            write::simple(reply, &format!("    {summary}."));
        }
        self.raw(b"+HELP\r\n+    Prints this help.\r\n")
    }
}
