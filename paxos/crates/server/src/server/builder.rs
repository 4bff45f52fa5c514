//! The constructors and the options of [`Server`].

use std::{
    error::Error,
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use axum::Router;
use clap::{ArgMatches, Args, Subcommand};
use paxos::{
    Ballot, Group, StateMachine,
    metrics::Exposition,
    plugins::Plugins,
    service::{Machine, Replica},
    typed::{Service, TypedStateMachine},
};

use super::extensions::{Extensions, Flags, Subcommands};
use crate::{
    admin::Admin,
    config::Config,
    error::MAX_GROUPS,
    failure::Failure,
    node::{Application, Definition, Extras, Node, Ports, ReplicaCell, Witness, erase},
    program::Program,
    service::{
        self,
        directory::DataDir,
        state::{Open, State},
    },
    shards::Shards,
};

/// Defines a server program. [`main`](Self::main) runs it with a command line, and [`embed`](Self::embed) inside another program.
///
/// `R` is what routes, tasks and metrics receive: the node's replica, or the [`Shards`].
///
/// The program's *name* is that of its executable. It also determines the prefix of its environment variables and
/// the names of its files, so it cannot change once a cluster exists. The constructors panic unless it consists
/// of ASCII letters, digits, `-` and `_`.
#[must_use]
pub struct Server<R> {
    pub(crate) program: Program,
    pub(crate) contents: Contents<R>,
    pub(crate) extras: Extras<R>,
    pub(crate) extensions: Extensions<Self>,
    /// Set for a key-value service.
    pub(crate) find_engine: Option<FindEngine>,
    is_witness: bool,
    /// `sharded` has dropped routes, tasks or flags that need an unsharded replica.
    is_sharded_late: bool,
}

/// Checks the name of a key-value engine.
type FindEngine = fn(Plugins, &str) -> Result<&'static str, String>;

/// What a node replicates.
pub(crate) enum Contents<R> {
    Service(State<R>),
    Application(Box<dyn Application<Replica = R>>),
}

impl<S: TypedStateMachine> Server<Replica<S>> {
    /// A service whose state is a value in memory, which the log and snapshots make durable. The initial `state`
    /// must be the same on every node.
    pub fn in_memory(name: &'static str, state: S) -> Self {
        let state = Mutex::new(state);
        let machine = move || Machine::new(state.lock().unwrap_or_else(PoisonError::into_inner).clone());
        Self::new(name, Arc::new(move |_| Ok(Box::new(machine()))))
    }
}

impl<S: Service> Server<Replica<S>> {
    /// A typed service with a database of its own. `open` may block, and must keep all files in the directory
    /// that it is given.
    pub fn on_disk(
        name: &'static str,
        open: impl Fn(&Path) -> io::Result<Machine<S>> + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, Arc::new(move |data| Ok(Box::new(open(&state_directory(data)?)?))))
    }

    /// Runs `count` independent instances of the service, each on three of any number of nodes. Routes and tasks
    /// then choose an instance with [`Shards`]. `count` cannot change once a cluster exists; see
    /// `paxos/book/library/placement.md`.
    ///
    /// Call this before you add routes, listeners, tasks, metrics or flags. Those that were added earlier expect one
    /// replica instead of shards, so the server refuses to start.
    ///
    /// # Panics
    ///
    /// `count` is not between 2 and 1,023.
    pub fn sharded(self, count: u16) -> Server<Shards<S>> {
        self.into_shards(count)
    }
}

impl Server<Group> {
    /// Any state machine, with commands and queries as bytes. `open` is as for [`on_disk`](Self::on_disk).
    pub fn state_machine<M: StateMachine>(
        name: &'static str,
        open: impl Fn(&Path) -> io::Result<M> + Send + Sync + 'static,
    ) -> Self {
        Self::new(name, Arc::new(move |data| Ok(Box::new(open(&state_directory(data)?)?))))
    }
}

impl<R: Clone + Send + Sync + 'static> Server<R> {
    /// A program that opens its own state machines, and may have its own protocol, backup format and files; see
    /// `paxos/book/library/extending.md`.
    pub fn application(program: Program, application: impl Application<Replica = R>) -> Self {
        Self::with_contents(program, Contents::Application(Box::new(application)))
    }

    pub(crate) fn new(name: &'static str, open: Open<R>) -> Self {
        Self::with_contents(Program::new(name), Contents::Service(State::Single { open, import: None }))
    }

    fn with_contents(program @ Program { name, .. }: Program, contents: Contents<R>) -> Self {
        let is_valid =
            !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        assert!(is_valid, "the program's name {name:?} must consist of ASCII letters, digits, '-' and '_'");
        Self {
            program,
            contents,
            extras: Extras::default(),
            extensions: Extensions::default(),
            find_engine: None,
            is_witness: false,
            is_sharded_late: false,
        }
    }

    pub(crate) fn into_shards<S: Service>(self, count: u16) -> Server<Shards<S>> {
        let Self { program, contents, extras, extensions, find_engine, .. } = self;
        assert!((2..MAX_GROUPS).contains(&count), "a service has 2 to {} shards", MAX_GROUPS - 1);
        let Contents::Service(state) = contents else { panic!("an application is sharded by its `Layout`") };
        let announce = Replica::<S>::announce;
        let state = State::Sharded { count, open: state.open_machine(), connect: Shards::new, announce };
        let mut sharded = Server::with_contents(program, Contents::Service(state));
        sharded.is_sharded_late = !(extras.is_empty() && extensions.flags.is_empty());
        sharded.find_engine = find_engine;
        sharded.extensions.subcommands = extensions.subcommands;
        sharded
    }

    /// Sets the release that `--version`, `status` and the metrics show: usually `env!("CARGO_PKG_VERSION")`.
    pub const fn version(mut self, version: &'static str) -> Self {
        self.program.version = version;
        self
    }

    /// Registers plug-ins, in place of any earlier ones. `--storage` accepts the names of the backends. The first
    /// snapshot store and the first transport replace the built-in ones; see `paxos/book/plugins/overview.md`.
    pub const fn plugins(mut self, plugins: Plugins) -> Self {
        self.program.plugins = plugins;
        self
    }

    /// Adds HTTP routes, which are served on `--listen` and `--tls-listen`. The administrator's password does not
    /// protect them. With the feature `http2`, they may be gRPC services; see `paxos/book/library/grpc.md`.
    pub fn routes(mut self, routes: impl FnOnce(R) -> Router + Send + 'static) -> Self {
        self.extras.routes.push(Box::new(routes));
        self
    }

    /// Adds a listener for a protocol other than HTTP. `listen` runs before the data is loaded, and its error ends the
    /// start.
    pub fn listen(
        mut self,
        listen: impl FnOnce(&mut Ports<R>) -> Result<(), Failure> + Send + 'static,
    ) -> Self {
        self.extras.listeners.push(Box::new(listen));
        self
    }

    /// Runs a task on every node, from when the node serves until it shuts down. If it panics, the node stops.
    pub fn task<F>(mut self, task: impl FnOnce(R) -> F + Send + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.extras.tasks.push(Box::new(|replica, _| Box::pin(task(replica))));
        self
    }

    /// Runs a task with a fencing token whenever this node leads; see [`Group::while_leader`]. In a sharded service,
    /// it runs on the leader of group 0.
    pub fn leader_task<F, E>(mut self, task: impl Fn(R, Ballot) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + Send + 'static,
    {
        self.extras.tasks.push(Box::new(|replica, group| {
            Box::pin(async move { drop(group.while_leader(move |token| task(replica.clone(), token)).await) })
        }));
        self
    }

    /// Adds to `/metrics`. `expose` is called for every request, and must not block.
    pub fn metrics(mut self, expose: impl Fn(&R, &mut Exposition) + Send + Sync + 'static) -> Self {
        self.extras.metrics.push(Box::new(expose));
        self
    }

    /// Enables `serve --import PATH` for [`on_disk`](Self::on_disk) and [`state_machine`](Self::state_machine).
    /// `copy` receives that path and the empty directory that is opened next, and may block. A sharded service
    /// cannot import.
    pub fn import_with(
        mut self,
        copy: impl Fn(&Path, &Path) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        if let Contents::Service(State::Single { open, import }) = &mut self.contents {
            let open = Arc::clone(open);
            *import = Some(Arc::new(move |source, data| {
                copy(source, &state_directory(data)?).and_then(|()| open(data))
            }));
        }
        self
    }

    /// Adds the flags `A` to `serve`, to its environment variables and to its configuration file. `configure`
    /// receives their values before the node starts, and adds the routes and tasks that depend on them.
    pub fn flags<A: Args>(mut self, configure: impl FnOnce(Self, A) -> Self + Send + 'static) -> Self {
        self.extensions.flags.push(Flags::new(configure));
        self
    }

    /// Adds the subcommands `C`, each with `--endpoints` and `--timeout`. `run` receives an [`Admin`] for those
    /// endpoints, which has not connected yet.
    pub fn subcommands<C: Subcommand + 'static>(
        mut self,
        run: impl AsyncFnOnce(C, Admin) -> Result<(), Box<dyn Error>> + Send + 'static,
    ) -> Self {
        self.extensions.subcommands.push(Subcommands::new(run));
        self
    }

    /// Starts a node on the current tokio runtime. It does not wait for a majority: see [`Node::ready`]. On its
    /// first start, a node that joins or restores a cluster waits for another node to answer.
    pub async fn start(self, config: Config) -> Result<Node<R>, Failure> {
        let (definition, replica) = self.define(&config)?;
        Ok(Node::start(definition, config).await?.with_replica(replica.get().clone()))
    }

    /// Validates the settings as [`start`](Self::start) does, without opening a port or changing a file. Returns
    /// warnings about those that have no effect.
    pub fn check(self, config: &Config) -> Result<Vec<String>, Failure> {
        self.define(config)?.0.check_settings(config)
    }

    /// A witness of this program's cluster, as with `serve --witness`: it votes and keeps the log, but has no data,
    /// routes or tasks.
    pub fn witness(self) -> Server<()> {
        let program = self.program;
        let witness = Witness::of(self.into_definition().0.application);
        Server { is_witness: true, ..Server::with_contents(program, Contents::Application(witness)) }
    }

    /// Passes the values of the service's own flags to their functions.
    pub(crate) fn apply_flags(mut self, matches: &ArgMatches) -> Result<Self, Failure> {
        let flags = std::mem::take(&mut self.extensions.flags);
        flags.into_iter().try_fold(self, |server, own| (own.configure)(server, matches))
    }

    pub(crate) fn define(mut self, config: &Config) -> Result<(Definition<()>, ReplicaCell<R>), Failure> {
        if self.is_sharded_late {
            return Err(Failure::error(
                "this program must call `sharded` before `routes`, `listen`, `task`, `leader_task`, `metrics` and `flags`",
            ));
        }
        if config.import.is_some()
            && matches!(&self.contents, Contents::Service(state) if !state.can_import())
        {
            let program = self.program;
            return Err(Failure::usage(format!(
                "{program} cannot --import a database; use --restore for a backup"
            )));
        }
        if let Some(name) = &config.state_engine {
            let find = self
                .find_engine
                .ok_or_else(|| Failure::usage("--state-engine applies only to a key-value service"))?;
            self.program.state_engine = Some(find(self.program.plugins, name).map_err(Failure::usage)?);
        }
        Ok(self.into_definition())
    }

    fn into_definition(self) -> (Definition<()>, ReplicaCell<R>) {
        let is_incomplete = !self.extensions.flags.is_empty();
        let Self { program, contents, extras, is_witness, .. } = self;
        let application = match contents {
            Contents::Service(state) => Box::new(service::Service::new(program, state)),
            Contents::Application(application) => application,
        };
        erase(Definition { program, application, extras, is_witness, is_incomplete })
    }
}

fn state_directory(data: &DataDir) -> io::Result<PathBuf> {
    paxos::internal::directory::create(&data.state()).map(|()| data.state())
}

impl<R> fmt::Debug for Server<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("name", &self.program.name).finish_non_exhaustive()
    }
}
