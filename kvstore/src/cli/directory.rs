//! The data directory: who its node is, is written when it is made, and checked at every start.

use std::{
    fmt::Display,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use paxos::{NodeId, StorageError, storage::Owner};
use paxos_backends::Backend;

use super::{
    Failure,
    facts::{FILE, FORMAT, Facts, replace},
    join,
    plan::{Plan, backend, cluster_id},
    restore,
};
use crate::{backup::directory::Source, is_everywhere};

/// What the data directory says, checked against the flags; or what the flags say, for a new one. The flag
/// tells to [`write`] it.
pub(super) async fn settle(plan: &Plan) -> Result<(Facts, bool), Failure> {
    if let Some(found) = read(plan)? {
        check(plan, &found)?;
        let peer = moved_to(plan, &found).unwrap_or_else(|| found.peer.clone());
        let has_moved = peer != found.peer;
        let moved = moved_cluster(plan, &found);
        let is_placed = moved.is_some();
        let told = if plan.join.is_empty() { moved } else { Some(plan.join.clone()) };
        let join = told.unwrap_or_else(|| found.join.clone());
        // Who says where the others reach this node says where it listens too.
        let is_said = plan.listen.is_some() || plan.peer.is_some();
        let listen = if is_said { plan.listen.clone() } else { found.listen.clone() };
        let is_news = has_moved || join != found.join || listen != found.listen;
        return Ok((Facts { peer, listen, join, is_placed, ..found }, is_news));
    }
    match &plan.members {
        Some(members) => match members.iter().find(|(_, address)| is_everywhere(address)) {
            Some((id, address)) if members.len() > 1 => Err(Failure::usage(format!(
                "--cluster {id}={address} stands for all of a machine, the others do not reach it there; name its host, and \
                 have it listen everywhere with --peer {address}"
            ))),
            _ => match &plan.restore {
                Some(file) => Ok((restore::settle(plan, members, file).await?, true)),
                None => Ok((Facts::founder(plan, members), true)),
            },
        },
        None if plan.restore.is_some() => Err(Failure::usage(
            "--restore founds a new cluster: say with --cluster 1=host:port,... which nodes it has, the same on each of them",
        )),
        None if !plan.join.is_empty() => Ok((Facts::joiner(plan).await?, true)),
        None => Err(Failure::usage(format!(
            "the data directory {} is new: give --cluster 1=host:port,... to found a cluster, or --join host:port to \
             join a running one",
            plan.data_dir.display()
        ))),
    }
}

/// Where the flags say that this node talks to the others. The addresses of a cluster without a name are its name.
fn moved_to(plan: &Plan, found: &Facts) -> Option<String> {
    let members = plan.members.as_ref().filter(|_| found.name.is_some());
    let own = members.and_then(|members| members.get(&plan.id));
    plan.peer.as_ref().or(own).cloned()
}

/// Where the other founders are now, if `--cluster` names other addresses than the cluster was founded with.
fn moved_cluster(plan: &Plan, found: &Facts) -> Option<Vec<String>> {
    let members =
        plan.members.as_ref().filter(|members| found.name.is_some() && **members != found.members)?;
    let others = members.iter().filter(|(id, _)| **id != plan.id);
    Some(others.map(|(_, address)| address.clone()).collect())
}

fn file(plan: &Plan) -> PathBuf {
    plan.data_dir.join(FILE)
}

fn read(plan: &Plan) -> Result<Option<Facts>, Failure> {
    if plan.backend == Backend::Memory {
        return Ok(None);
    }
    let file = file(plan);
    match std::fs::read(&file) {
        Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|error| {
            Failure::error(format!(
                "{} cannot be read: {error}; was it written by another version?",
                file.display()
            ))
        }),
        // A place where there can be no directory is named when it is made.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(failed("read", plan, &error)),
    }
}

fn failed(doing: &str, plan: &Plan, error: &std::io::Error) -> Failure {
    let directory = plan.data_dir.display();
    Failure::error(format!(
        "cannot {doing} the data directory {directory}: {error}; choose a --data-dir that this user may write to"
    ))
}

fn check(plan: &Plan, found: &Facts) -> Result<(), Failure> {
    let directory = plan.data_dir.display();
    let differs = |what: &str, flag: &str, found: &dyn Display, given: &dyn Display| {
        Err(Failure::error(format!(
            "the data directory {directory} was made with {what} {found}, not {given}; start with {flag} {found} or \
             choose another --data-dir"
        )))
    };
    if found.format != FORMAT {
        return differs("format", "a program of format", &found.format, &FORMAT);
    }
    if let Err(why) = join::check_groups(found.groups) {
        return Err(Failure::error(format!(
            "the data directory {directory} is damaged: its cluster {why}; restore {FILE} from a copy, or let the node join \
             anew with another --data-dir"
        )));
    }
    if found.storage != plan.backend.name() {
        return differs("storage", "--storage", &found.storage, &plan.backend.name());
    }
    if found.node != plan.id {
        return differs("id", "--id", &found.node, &plan.id);
    }
    if let Some(groups) = plan.groups
        && groups != found.groups
    {
        return differs("groups", "--groups", &found.groups, &groups);
    }
    if let Some(name) = &plan.cluster_name
        && found.name.as_ref() != Some(name)
    {
        let found = found.name.as_deref().unwrap_or("(none)");
        return differs("the cluster id", "--cluster-id", &found, name);
    }
    check_backup(plan, found)?;
    let Some(members) = &plan.members else {
        return Ok(());
    };
    if found.members.is_empty() {
        return Err(Failure::error(format!(
            "the data directory {directory} is that of a node that joined a running cluster; it knows its cluster: leave \
             --cluster away, or choose another --data-dir"
        )));
    }
    if !members.keys().eq(found.members.keys()) {
        return Err(Failure::error(format!(
            "the data directory {directory} was made for a cluster of the nodes {}, not {}; it knows its cluster: leave \
             --cluster away, or choose another --data-dir",
            listed(found.members.keys()),
            listed(members.keys())
        )));
    }
    let is_same = match found.backup {
        Some(_) => found.name.is_some() || *members == found.members,
        None => cluster_id(found.name.as_deref(), members, found.groups) == found.cluster()?,
    };
    if !is_same {
        return Err(Failure::error(format!(
            "the data directory {directory} belongs to cluster {}, which was founded with other addresses than --cluster \
             names; it knows its cluster: leave --cluster away (and give --peer, if this node has moved), or choose \
             another --data-dir",
            found.cluster
        )));
    }
    Ok(())
}

/// Nothing is ever restored over what is there. The flag may stay where it is, though, and the file may be gone.
fn check_backup(plan: &Plan, found: &Facts) -> Result<(), Failure> {
    let Some(file) = &plan.restore else {
        return Ok(());
    };
    let differs = match &found.backup {
        None => "was not founded from a backup",
        Some(_) if !found.awaits_backup() && !file.exists() => return Ok(()),
        Some(backup) if restore::open(file)?.facts().id == backup.id => return Ok(()),
        Some(_) => "was founded from another backup",
    };
    Err(Failure::error(format!(
        "the data directory {} holds a node already, whose cluster {differs}; leave --restore away to start it, or choose \
         another --data-dir to found a new cluster",
        plan.data_dir.display()
    )))
}

/// What the store says of a directory that it cannot use, and what to do.
pub(super) fn not_opened(error: &StorageError) -> Failure {
    let advice = match error {
        StorageError::Io { .. } => "; choose a --data-dir that this user may write to",
        _ => "",
    };
    Failure::error(format!("{error}{advice}"))
}

/// Writes the facts; only for who holds the store, so that nobody else is disturbed.
pub(super) fn write(plan: &Plan, facts: &Facts) -> Result<(), Failure> {
    if plan.backend == Backend::Memory {
        return Ok(());
    }
    replace(&plan.data_dir, &file(plan), facts).map_err(|error| failed("write to", plan, &error))
}

/// What a directory is that no node runs on.
pub(super) fn source(directory: &Path) -> Result<Source, Failure> {
    let file = directory.join(FILE);
    let text = std::fs::read(&file).map_err(|error| {
        let name = file.display();
        Failure::error(format!(
            "{name} cannot be read: {error}; give the --data-dir of a node, or a copy of it"
        ))
    })?;
    let facts: Facts = serde_json::from_slice(&text).map_err(|error| {
        Failure::error(format!(
            "{} cannot be read: {error}; was it written by another version?",
            file.display()
        ))
    })?;
    join::check_groups(facts.groups)
        .map_err(|why| Failure::error(format!("{}: the cluster {why}", file.display())))?;
    let cluster = facts.cluster()?;
    Ok(Source {
        directory: directory.to_owned(),
        backend: backend(Some(&facts.storage))?,
        owner: Owner { cluster, node: NodeId(facts.node) },
        cluster: facts.name.unwrap_or(facts.cluster),
        groups: facts.groups,
    })
}

/// Writes the facts of a cluster that is about to be founded from a backup, before there is a store.
pub(super) fn claim(plan: &Plan, facts: &Facts) -> Result<(), Failure> {
    if plan.backend != Backend::Memory {
        paxos::directory::create(&plan.data_dir).map_err(|error| failed("make", plan, &error))?;
    }
    write(plan, facts)
}

pub(super) fn listed<'a>(ids: impl IntoIterator<Item = &'a u64>) -> String {
    let ids: Vec<String> = ids.into_iter().map(u64::to_string).collect();
    ids.join(", ")
}
