//! The SQL functions and collations of a service.

use std::{cmp::Ordering, fmt, path::Path, sync::Arc};

use sqlx::{SqliteConnection, sqlite::SqliteConnectOptions};

use super::{
    Value,
    ffi::{self, Collation, ServiceFunction},
};

/// The functions and collations that [`SqlService::extend`](super::SqlService::extend) adds to every connection.
///
/// Their results must depend only on their arguments, and must never change: indexes store them. Deploy a new
/// function or collation to all replicas before a command or migration uses it.
#[derive(Default)]
pub struct Extensions {
    functions: Vec<(String, u8, ServiceFunction)>,
    collations: Vec<(String, Collation)>,
}

impl Extensions {
    /// Adds a scalar function with this number of arguments. An error fails the statement. A panic in a
    /// command halts the replica.
    pub fn function(
        &mut self,
        name: &str,
        arguments: u8,
        function: impl Fn(&[Value]) -> Result<Value, String> + Send + Sync + 'static,
    ) -> &mut Self {
        self.functions.push((name.into(), arguments, Arc::new(function)));
        self
    }

    /// Adds a collation, which must be a total order. A panic aborts the process, because SQLite has no way
    /// to fail a comparison.
    pub fn collation(
        &mut self,
        name: &str,
        compare: impl Fn(&str, &str) -> Ordering + Send + Sync + 'static,
    ) -> &mut Self {
        self.collations.push((name.into(), Arc::new(compare)));
        self
    }

    /// Like [`ffi::connect`], with these extensions.
    pub(super) async fn connect(
        &self,
        options: SqliteConnectOptions,
        database: &Path,
    ) -> sqlx::Result<SqliteConnection> {
        let mut connection = ffi::connect(options, database).await?;
        self.define(&mut connection).await?;
        Ok(connection)
    }

    pub(super) async fn define(&self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let mut locked = connection.lock_handle().await?;
        for (name, arguments, function) in &self.functions {
            ffi::define_function(&mut locked, name, *arguments, Arc::clone(function))?;
        }
        for (name, compare) in &self.collations {
            ffi::define_collation(&mut locked, name, Arc::clone(compare))?;
        }
        Ok(())
    }
}

impl fmt::Debug for Extensions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let functions = self.functions.iter().map(|(name, ..)| name);
        f.debug_list().entries(functions).entries(self.collations.iter().map(|(name, _)| name)).finish()
    }
}
