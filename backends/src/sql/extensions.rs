//! The SQL functions and collations of a service.

use std::{cmp::Ordering, fmt, sync::Arc};

use sqlx::{ConnectOptions, SqliteConnection, sqlite::SqliteConnectOptions};

use super::{SqlService, ffi};

/// An argument or result of an SQL function.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// `NULL`.
    Null,
    /// An `INTEGER`.
    Integer(i64),
    /// A `REAL`.
    Real(f64),
    /// `TEXT`. In an argument, invalid UTF-8 is replaced with U+FFFD.
    Text(String),
    /// A `BLOB`.
    Blob(Vec<u8>),
}

pub(super) type Function = Arc<dyn Fn(&[Value]) -> Result<Value, String> + Send + Sync>;
pub(super) type Collation = Arc<dyn Fn(&str, &str) -> Ordering + Send + Sync>;

/// The functions and collations that [`SqlService::extend`] adds to every connection.
///
/// Their results must depend only on their arguments, and must never change: indexes store them. Deploy a new
/// function or collation to all replicas before a command or migration uses it.
#[derive(Default)]
pub struct Extensions {
    functions: Vec<(String, u8, Function)>,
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

    pub(super) fn of<S: SqlService>() -> Self {
        let mut extensions = Self::default();
        S::extend(&mut extensions);
        extensions
    }

    pub(super) async fn connect(&self, options: SqliteConnectOptions) -> sqlx::Result<SqliteConnection> {
        let mut connection = options.disable_statement_logging().connect().await?;
        let mut locked = connection.lock_handle().await?;
        for (name, arguments, function) in &self.functions {
            ffi::define_function(&mut locked, name, *arguments, Arc::clone(function))?;
        }
        for (name, compare) in &self.collations {
            ffi::define_collation(&mut locked, name, Arc::clone(compare))?;
        }
        drop(locked);
        Ok(connection)
    }
}

impl fmt::Debug for Extensions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let functions = self.functions.iter().map(|(name, ..)| name);
        f.debug_list().entries(functions).entries(self.collations.iter().map(|(name, _)| name)).finish()
    }
}
