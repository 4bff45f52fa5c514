//! The subcommand `sql`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use axum::http::Method;
use clap::Subcommand;
use paxos::{GroupId, internal::SmallSet};
use paxos_backends::sql::{self, Options, SqlService};

use crate::{
    admin::{Admin, CallFailure, GroupPlacement, PlacementReport, Protocol as _},
    backup,
    failure::{Failure, Result},
    program::Program,
    terminal::{Scratch, is_standard_output, open_input, print_line, scratch_directory, unless_interrupted},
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
        /// The shard to extract, if the service is sharded
        #[arg(long)]
        group: Option<u32>,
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
        Operation::Verify => _ = on_each(admin, &targets(admin).await?, "verify").await?,
        Operation::Vacuum => _ = on_each(admin, &targets(admin).await?, "vacuum").await?,
        Operation::Compare => compare(admin).await?,
        Operation::Extract { backup, file, group } => {
            unless_interrupted(extract::<S>(admin.http.program, &backup, group.map(GroupId), &file, options))
                .await?;
            print_line!("wrote {}", file.display());
        }
    }
    Ok(())
}

/// One database: a node's endpoint, and its group if the service is sharded.
type Target = (String, Option<GroupId>);

/// The databases that the nodes in `--endpoints` should have. One that is not open, or on a node that does not
/// answer, fails when it is called.
async fn targets(admin: &Admin) -> Result<Vec<Target>> {
    let client = admin.client();
    let mut targets = Vec::new();
    for (endpoint, (_, answer)) in client.endpoints.iter().zip(client.ask_all().await) {
        match answer.ok().and_then(|report| Some((report.node_id, report.placement?))) {
            Some((node, placement)) => {
                let own = shards(placement)?.into_iter().filter(|shard| shard.voters.contains(&node));
                targets.extend(own.map(|shard| (endpoint.clone(), Some(GroupId(shard.group)))));
            }
            None => targets.push((endpoint.clone(), None)),
        }
    }
    Ok(targets)
}

/// Fails if the map does not list all shards yet.
fn shards(placement: PlacementReport) -> Result<Vec<GroupPlacement>> {
    if placement.groups.len() + 1 < placement.group_count {
        return Err(Failure::error(
            "a node does not know where the shards are yet; try again when it is ready",
        ));
    }
    Ok(placement.groups)
}

async fn call(admin: &Admin, (endpoint, group): &Target, operation: &str) -> Result<String, CallFailure> {
    let http = &admin.http;
    let timeout = admin.client().timeout;
    // A node that hangs must not use up the long timeout.
    http.status(endpoint, timeout).await?;
    let path = http.group_path(&format!("sql/{operation}"), *group);
    let reply =
        http.fetch(Method::POST, endpoint, &path, String::new(), timeout.max(OPERATION_TIMEOUT)).await?;
    Ok(String::from_utf8_lossy(&reply).into_owned())
}

/// Prints each target's result, and fails unless all succeed.
async fn on_each(admin: &Admin, targets: &[Target], operation: &str) -> Result<Vec<String>> {
    let mut results = Vec::new();
    for target @ (endpoint, group) in targets {
        let name = admin.http.redact(endpoint) + &group.map_or_else(String::new, |it| format!(" group {it}"));
        let result = call(admin, target, operation).await;
        print_line!(
            "{name}  {}",
            result.as_ref().map_or_else(|error| format!("failed: {error}"), Clone::clone)
        );
        results.push(result.map_err(|error| Failure::error(format!("{name}: {error}"))));
    }
    results.into_iter().collect()
}

async fn compare(admin: &Admin) -> Result<()> {
    let groups = match admin.any_status().await?.placement {
        Some(placement) => {
            shards(placement)?.into_iter().map(|it| (Some(GroupId(it.group)), it.voters)).collect()
        }
        None => vec![(
            None,
            admin.members().await?.iter().filter(|it| !it.is_witness()).map(|it| it.id).collect(),
        )],
    };
    let reports = admin.status().await;
    let mut compared = 0;
    for (group, members) in groups {
        let target = |id: u64| {
            let found = reports.iter().find(|(_, report)| report.as_ref().is_ok_and(|it| it.node_id == id));
            found
                .map(|(endpoint, _)| (endpoint.clone(), group))
                .ok_or_else(|| Failure::error(format!("node {id} does not answer; start it, or remove it")))
        };
        let targets = members.into_iter().map(target).collect::<Result<Vec<_>>>()?;
        start_comparison(admin, &targets).await?;
        if SmallSet::from_iter(on_each(admin, &targets, "fingerprint").await?).len() > 1 {
            return Err(Failure::error(
                "the results differ; a node that differs from the majority repairs itself, and 'member diff' shows the rows",
            ));
        }
        compared += targets.len();
    }
    print_line!("all {compared} replicas are equal");
    Ok(())
}

/// A replica that is on standby or awaits a repair cannot propose it.
async fn start_comparison(admin: &Admin, targets: &[Target]) -> Result<()> {
    let mut failure = Failure::error("the cluster has no members");
    for target in targets {
        match call(admin, target, "compare").await {
            Ok(_) => return Ok(()),
            Err(error) => failure = Failure::error(error),
        }
    }
    Err(failure)
}

async fn extract<S: SqlService>(
    program: Program,
    backup: &Path,
    shard: Option<GroupId>,
    file: &Path,
    options: Options,
) -> Result<()> {
    if is_standard_output(file) {
        return Err(Failure::usage("a database cannot be written to standard output; name a new file"));
    }
    if file.symlink_metadata().is_ok() {
        return Err(Failure::error(format!("{} exists; choose another name", file.display())));
    }
    let failed = || format!("cannot extract {}", backup.display());
    let scratch = Scratch::create(&scratch_directory(file)).with_context(failed)?;
    let (mut machine, database) =
        sql::open::<S>(scratch.path().join("restored.db"), options).with_context(failed)?;
    open_input(backup)
        .and_then(|from| backup::file::restore(program, from, shard, &mut machine))
        .with_context(failed)?;
    database.backup(file).await.with_context(failed)?;
    Ok(())
}
