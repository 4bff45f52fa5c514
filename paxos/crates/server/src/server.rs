//! The builder of a service's program.

use std::{
    error::Error,
    ffi::OsString,
    fmt, io,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::{Arc, Mutex, PoisonError},
};

use axum::Router;
use clap::{Args, Subcommand};
use paxos::{
    Ballot, Group, StateMachine,
    metrics::Exposition,
    plugins::Plugins,
    service::{Machine, Replica},
    typed::{Service, TypedStateMachine},
};

use crate::{
    admin::Admin,
    cli::{self, Extensions, Flags, Subcommands},
    common::{Program, failure::Failure, node::MAX_GROUPS},
    config::Config,
    data_dir::DataDir,
    definition::{Definition, State},
    node::Node,
    sharding::Shards,
    state::Open,
};

/// Defines a server program. [`main`](Self::main) runs it with a command line, and [`start`](Self::start)
/// inside another program.
///
/// `R` is what routes, tasks and metrics receive: the node's replica, or the [`Shards`].
///
/// The program's *name* is that of its executable. It also determines the prefix of its environment variables and
/// the names of its files, so it cannot change once a cluster exists. The constructors panic unless it consists
/// of ASCII letters, digits, `-` and `_`.
#[must_use]
pub struct Server<R> {
    pub(crate) definition: Definition<R>,
    pub(crate) extensions: Extensions<R>,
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
    /// # Panics
    ///
    /// `count` is not between 2 and 1,023, or routes, tasks, metrics or flags have been added already.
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
    pub(crate) fn new(name: &'static str, open: Open<R>) -> Self {
        let is_valid =
            !name.is_empty() && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        assert!(is_valid, "the program's name {name:?} must consist of ASCII letters, digits, '-' and '_'");
        let definition = Definition {
            program: Program::service(name),
            version: "unversioned",
            state: State::Single { open, import: None },
            routes: Vec::new(),
            tasks: Vec::new(),
            metrics: Vec::new(),
        };
        Self { definition, extensions: Extensions::default() }
    }

    pub(crate) fn into_shards<S: Service>(self, count: u16) -> Server<Shards<S>> {
        let Self { definition: Definition { program, version, state, routes, tasks, metrics }, extensions } =
            self;
        assert!((2..MAX_GROUPS).contains(&count), "a service has 2 to {} shards", MAX_GROUPS - 1);
        let is_first =
            routes.is_empty() && tasks.is_empty() && metrics.is_empty() && extensions.flags.is_empty();
        assert!(is_first, "call `sharded` before `routes`, `task`, `leader_task`, `metrics` and `flags`");
        let state = State::Sharded { count, open: state.open_machine(), connect: Shards::new };
        Server {
            definition: Definition {
                program,
                version,
                state,
                routes: Vec::new(),
                tasks: Vec::new(),
                metrics: Vec::new(),
            },
            extensions: Extensions { flags: Vec::new(), subcommands: extensions.subcommands },
        }
    }

    /// Sets the release that `--version`, `status` and the metrics show: usually `env!("CARGO_PKG_VERSION")`.
    pub const fn version(mut self, version: &'static str) -> Self {
        self.definition.version = version;
        self
    }

    /// Registers plug-ins, in place of any earlier ones. `--storage` accepts the names of the backends. The first
    /// snapshot store and the first transport replace the built-in ones; see `paxos/book/plugins/overview.md`.
    pub const fn plugins(mut self, plugins: Plugins) -> Self {
        self.definition.program.plugins = plugins;
        self
    }

    /// Adds HTTP routes, which are served on `--listen` and `--tls-listen`. The administrator's password does not
    /// protect them.
    pub fn routes(mut self, routes: impl FnOnce(R) -> Router + Send + 'static) -> Self {
        self.definition.routes.push(Box::new(routes));
        self
    }

    /// Runs a task on every node, from when the node serves until it shuts down. If it panics, the node stops.
    pub fn task<F>(mut self, task: impl FnOnce(R) -> F + Send + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.definition.tasks.push(Box::new(|replica, _| Box::pin(task(replica))));
        self
    }

    /// Runs a task with a fencing token whenever this node leads; see [`Group::while_leader`]. In a sharded service,
    /// it runs on the leader of group 0.
    pub fn leader_task<F, E>(mut self, task: impl Fn(R, Ballot) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + Send + 'static,
    {
        self.definition.tasks.push(Box::new(|replica, group| {
            Box::pin(async move { drop(group.while_leader(move |token| task(replica.clone(), token)).await) })
        }));
        self
    }

    /// Adds to `/metrics`. `expose` is called for every request, and must not block.
    pub fn metrics(mut self, expose: impl Fn(&R, &mut Exposition) + Send + Sync + 'static) -> Self {
        self.definition.metrics.push(Box::new(expose));
        self
    }

    /// Enables `serve --import PATH` for [`on_disk`](Self::on_disk) and [`state_machine`](Self::state_machine).
    /// `copy` receives that path and the empty directory that is opened next, and may block. A sharded service
    /// cannot import.
    pub fn import_with(
        mut self,
        copy: impl Fn(&Path, &Path) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        if let State::Single { open, import } = &mut self.definition.state {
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
        self.extensions.flags.push(Flags::new(|definition, flags| {
            configure(Self { definition, extensions: Extensions::default() }, flags).definition
        }));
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

    /// Runs the program with the process's arguments. It starts its own tokio runtime, and logs to standard error
    /// unless a `tracing` subscriber is installed.
    pub fn main(self) -> ExitCode {
        self.main_with(std::env::args_os())
    }

    /// Like [`main`](Self::main), with these arguments, of which the first is ignored. `demo` needs the
    /// executable itself to accept `serve`.
    pub fn main_with(self, arguments: impl IntoIterator<Item = impl Into<OsString>>) -> ExitCode {
        cli::main(self.definition, self.extensions, arguments.into_iter().map(Into::into).collect())
    }

    /// Starts a node on the current tokio runtime. It does not wait for a majority: see [`Node::ready`]. On its
    /// first start, a node that joins or restores a cluster waits for another node to answer.
    pub async fn start(self, config: Config) -> Result<Node<R>, Failure> {
        Box::pin(Node::start(self.definition, config)).await
    }
}

fn state_directory(data: &DataDir) -> io::Result<PathBuf> {
    paxos::directory::create(&data.state()).map(|()| data.state())
}

impl<R> fmt::Debug for Server<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("name", &self.definition.program.name).finish_non_exhaustive()
    }
}
