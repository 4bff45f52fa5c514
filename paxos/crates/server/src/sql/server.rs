//! The constructors of a SQLite service's program.

use std::sync::Arc;

use paxos_backends::{
    internal::open_replaceable,
    sql::{self, Options, SqlMachine, SqlService},
};

use super::{
    commands,
    replica::{OpenedDatabase, SqlReplica},
};
use crate::{
    server::{Contents, Server},
    service::state::State,
    shards::Shards,
};

impl<S: SqlService> Server<SqlReplica<S>> {
    /// A service whose state is a SQLite database. Its nodes run the [migrations](SqlService::MIGRATIONS) before
    /// they serve. The program also gets `serve --import`, the subcommand `sql`, and metrics of the database.
    pub fn sqlite(name: &'static str) -> Self {
        Self::sqlite_with(name, Options::default())
    }

    /// Like [`sqlite`](Self::sqlite), with other limits and timeouts.
    pub fn sqlite_with(name: &'static str, options: Options) -> Self {
        let for_open = options.clone();
        let for_import = options.clone();
        let mut server = Self::new(
            name,
            Arc::new(move |data| {
                OpenedDatabase::open(data, |path| {
                    if data.has_peers {
                        open_replaceable(path, for_open.clone())
                    } else {
                        sql::open(path, for_open.clone())
                    }
                })
            }),
        );
        if let Contents::Service(State::Single { import, .. }) = &mut server.contents {
            *import = Some(Arc::new(move |source, data| {
                OpenedDatabase::open(data, |path| sql::import_from(source, path, for_import.clone()))
            }));
        }
        server.subcommands(async |command, admin| Ok(commands::run::<S>(command, &admin, options).await?))
    }

    /// Runs `count` databases, each on three of any number of nodes; see [`sharded`](Server#method.sharded) of other
    /// services.
    pub fn sharded(self, count: u16) -> Server<Shards<SqlMachine<S>>> {
        self.into_shards(count)
    }
}
