//! The subcommand `sql`.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use axum::http::Method;
use clap::Subcommand;
use paxos::service::Machine;
use paxos_backends::sql::{self, Options, SqlService};

use crate::{
    admin::Admin,
    backup,
    common::{
        Program,
        admin::{CallFailure, Protocol as _},
        cli::{new_file::parent, runtime::unless_interrupted, terminal::print_line},
        failure::{Failure, Result},
    },
};

/// Each operation reads the whole database, so `--timeout` can only lengthen this.
const OPERATION_TIMEOUT: Duration = Duration::from_hours(6);

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Check, compare, compact or extract the SQLite database
    #[command(subcommand)]
    Sql(Operation),
}

#[derive(Debug, Subcommand)]
pub(super) enum Operation {
    /// List what will not work after 'serve --import' of an unreplicated database
    Check {
        /// The database, which is not changed
        file: PathBuf,
    },
    /// Run SQLite's integrity check on every node in --endpoints
    Verify,
    /// Hash all tables on all members at the same slot, and compare the results
    Compare,
    /// Compact the database of every node in --endpoints, one at a time. A node applies no commands meanwhile
    Vacuum,
    /// Convert a backup to an ordinary SQLite database
    Extract {
        /// The file from 'backup save'
        backup: PathBuf,
        /// The database to create
        file: PathBuf,
    },
}

pub(super) async fn run<S: SqlService>(
    Command::Sql(operation): Command,
    admin: &Admin,
    options: Options,
) -> Result<()> {
    match operation {
        Operation::Check { file } => {
            let warnings = sql::check::<S>(&file).map_err(Failure::error)?;
            warnings.iter().for_each(|warning| print_line!("{warning}"));
            if !warnings.is_empty() {
                return Err(Failure::error(format!(
                    "parts of {} will not work after an import",
                    file.display()
                )));
            }
            print_line!("{} can be imported", file.display());
        }
        Operation::Verify => _ = on_each(admin, &admin.client().endpoints, "verify").await?,
        Operation::Vacuum => _ = on_each(admin, &admin.client().endpoints, "vacuum").await?,
        Operation::Compare => compare(admin).await?,
        Operation::Extract { backup, file } => {
            unless_interrupted(extract::<S>(admin.http.program, &backup, &file, options)).await?;
            print_line!("wrote {}", file.display());
        }
    }
    Ok(())
}

async fn call(admin: &Admin, endpoint: &str, operation: &str) -> Result<String, CallFailure> {
    let (http, timeout) = (&admin.http, admin.client().timeout);
    // A node that hangs must not use up the long timeout.
    http.status(endpoint, timeout).await?;
    let path = http.path(&format!("sql/{operation}"));
    let reply =
        http.fetch(Method::POST, endpoint, &path, String::new(), timeout.max(OPERATION_TIMEOUT)).await?;
    Ok(String::from_utf8_lossy(&reply).into_owned())
}

/// Prints each endpoint's result, and fails unless all succeed.
async fn on_each(admin: &Admin, endpoints: &[String], operation: &str) -> Result<Vec<String>> {
    let mut results = Vec::new();
    for endpoint in endpoints {
        let (result, endpoint) = (call(admin, endpoint, operation).await, admin.http.redact(endpoint));
        print_line!(
            "{endpoint}  {}",
            result.as_ref().map_or_else(|error| format!("failed: {error}"), Clone::clone)
        );
        results.push(result.map_err(|error| Failure::error(format!("{endpoint}: {error}"))));
    }
    results.into_iter().collect()
}

async fn compare(admin: &Admin) -> Result<()> {
    let (members, reports) = (admin.members().await?, admin.status().await);
    let endpoint_of = |id| {
        let found =
            reports.iter().find(|(_, report)| report.as_ref().is_ok_and(|report| report.node_id == id));
        found
            .map(|(endpoint, _)| endpoint.clone())
            .ok_or_else(|| Failure::error(format!("node {id} does not answer; start it, or remove it")))
    };
    let endpoints = members.iter().map(|member| endpoint_of(member.id)).collect::<Result<Vec<_>>>()?;
    let first = endpoints.first().ok_or_else(|| Failure::error("the cluster has no members"))?;
    call(admin, first, "compare").await.map_err(Failure::error)?;
    if BTreeSet::from_iter(on_each(admin, &endpoints, "fingerprint").await?).len() > 1 {
        return Err(Failure::error(
            "the results differ; if their slots are equal, rebuild the node that differs from the majority",
        ));
    }
    print_line!("all {} replicas are equal", endpoints.len());
    Ok(())
}

async fn extract<S: SqlService>(
    program: Program,
    backup: &Path,
    file: &Path,
    options: Options,
) -> Result<()> {
    if file.exists() {
        return Err(Failure::error(format!("{} exists; choose another name", file.display())));
    }
    let failed = || format!("cannot extract {}", backup.display());
    let scratch = tempfile::tempdir_in(parent(file)).with_context(failed)?;
    let (sessions, database) =
        sql::open::<S>(scratch.path().join("restored.db"), options).with_context(failed)?;
    let mut machine = Machine::from(sessions);
    std::fs::File::open(backup)
        .and_then(|from| backup::restore(program, from, &mut machine))
        .with_context(failed)?;
    database.backup(file).await.with_context(failed)?;
    Ok(())
}
