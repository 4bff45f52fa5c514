//! `serve --restore`: a new cluster that begins with what is in a backup.
//!
//! Every node may be started with the same flags. The one with the lowest id founds the cluster, alone and under an id that
//! nobody has ever had; the others join it and vote as soon as they have everything. So it cannot matter which file, if any,
//! another node has, and old nodes and copies of their data are strangers.

use std::{collections::BTreeMap, fs::File, io::BufReader, path::Path, time::Duration};

use paxos::{ClusterId, Member, NodeId, SnapshotStore};
use paxos_transports::tcp::Security;

use super::{
    Failure,
    facts::{self, Facts, FromBackup},
    join::{self, ANSWER_WITHIN, Introduction},
    plan::Plan,
};
use crate::{
    backup::{
        file::{FileError, Reader},
        restore,
    },
    server::Shared,
    shards::Shards,
};

/// The pause between two attempts to find the node that founds the cluster.
const PAUSE: Duration = Duration::from_secs(1);
/// How often the founder looks for nodes that should have joined.
const LOOK: Duration = Duration::from_secs(10);

/// A file that is read as a backup.
pub(super) type Backup = Reader<BufReader<File>>;

/// What is wrong with a backup, for people.
pub(super) fn unreadable(file: &Path, error: &FileError) -> Failure {
    Failure::error(format!("the backup {} cannot be used: {error}", file.display()))
}

pub(super) fn open(file: &Path) -> Result<Backup, Failure> {
    let opened = File::open(file).map_err(FileError::Io);
    let reader = opened.and_then(|opened| Reader::open(BufReader::with_capacity(256 << 10, opened)));
    reader.map_err(|error| unreadable(file, &error))
}

/// Who this node is in a new cluster of these nodes that begins with the backup.
pub(super) async fn settle(
    plan: &Plan,
    members: &BTreeMap<u64, String>,
    file: &Path,
) -> Result<Facts, Failure> {
    let backup = open(file)?;
    let id = &backup.facts().id;
    let (founder, address) = members.first_key_value().ok_or_else(|| Failure::usage("--cluster is empty"))?;
    let told = if *founder == plan.id {
        refuse_to_found_twice(plan, members, id).await?;
        let as_before = u16::try_from(backup.facts().groups.len()).unwrap_or(Shards::MAX_GROUPS);
        let groups = plan.groups.unwrap_or(as_before.clamp(1, Shards::MAX_GROUPS));
        (ClusterId(fastrand::u64(1..)), groups, Vec::new())
    } else {
        let (cluster, groups) = founded(&plan.security, *founder, address, id).await?;
        if let Some(given) = plan.groups
            && given != groups
        {
            return Err(Failure::usage(format!(
                "--groups {given} is not that of the cluster, which node {founder} has founded with {groups}"
            )));
        }
        (cluster, groups, vec![address.clone()])
    };
    Ok(Facts::restored(plan, members, told, FromBackup { id: id.clone(), done: false }))
}

/// A founder that has lost its disk must not found another cluster from the old backup, which it would serve alone.
async fn refuse_to_found_twice(
    plan: &Plan,
    members: &BTreeMap<u64, String>,
    backup: &str,
) -> Result<(), Failure> {
    for (node, address) in members.iter().filter(|(node, _)| **node != plan.id) {
        if let Ok(answer) = plan.security.introduction(address, ANSWER_WITHIN).await
            && Introduction::decode(&answer.text).is_ok_and(|told| told.backup.as_deref() == Some(backup))
        {
            return Err(Failure::usage(format!(
                "node {node} at {address} is in a cluster that was founded from this backup already; to come back to it, give \
                 --join {address} and --peer in place of --cluster and --restore"
            )));
        }
    }
    Ok(())
}

/// Waits until a node has founded a cluster from this backup; which one, and with how many groups.
async fn founded(
    security: &Security,
    node: u64,
    address: &str,
    backup: &str,
) -> Result<(ClusterId, u16), Failure> {
    let mut told = String::new();
    loop {
        let why = match security.introduction(address, ANSWER_WITHIN).await {
            Ok(answer) => {
                let introduction = Introduction::decode(&answer.text);
                let introduction =
                    introduction.map_err(|why| Failure::error(format!("node {node} at {address}: {why}")))?;
                if introduction.backup.as_deref() == Some(backup) {
                    return Ok((answer.cluster, introduction.groups));
                }
                return Err(Failure::error(format!(
                    "node {node} at {address} belongs to a cluster that was not founded from this backup; start this node with the \
                     file that node {node} was started with, or node {node} anew with this one and an empty --data-dir"
                )));
            }
            Err(error) => error.to_string(),
        };
        if why != told {
            tracing::info!(why, "waiting for node {node}, which founds the cluster from the backup");
            told = why;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Fills the store of the node that founds the cluster. The file is read on a thread of its own, and nothing is founded
/// unless it is whole.
pub(super) async fn fill(
    plan: &Plan,
    facts: &Facts,
    store: Box<dyn SnapshotStore>,
) -> Result<Box<dyn SnapshotStore>, Failure> {
    let Some(file) = plan.restore.clone() else {
        return Err(Failure::usage(format!(
            "the data directory {} was to begin with a backup, and that was interrupted; give --restore FILE again",
            plan.data_dir.display()
        )));
    };
    let founder = Member::voter(NodeId(facts.node), facts.peer.clone());
    let shards = Shards::new(facts.groups);
    let filled = tokio::task::spawn_blocking(move || {
        let backup = open(&file)?;
        let keys = backup.facts().keys();
        tracing::info!(keys, taken_at = backup.facts().taken_at, "restoring {}", file.display());
        let states = restore::states(backup, shards).map_err(|error| unreadable(&file, &error))?;
        restore::found(&store, &founder, states).map_err(|error| Failure::error(error.to_string()))?;
        tracing::info!(keys, "restored: the cluster begins with this");
        Ok(store)
    });
    filled.await.unwrap_or_else(|error| Err(Failure::error(format!("the restore was interrupted: {error}"))))
}

/// What the first nodes of a cluster do that begins with a backup, beside serving: each of those that have joined is to vote
/// once, and the founder looks after them.
pub(super) async fn take_part(shared: &Shared, facts: &Facts, data_dir: &Path) {
    match &facts.backup {
        Some(_) if facts.join.is_empty() => look_for_strangers(shared, &facts.members).await,
        Some(backup) if !backup.done => {
            let words = format!("KV.MEMBER PROMOTE {}", shared.settings.node);
            join::have_done(shared, &facts.join, &words).await;
            tracing::info!("this node has everything, and votes");
            let mut facts = facts.clone();
            facts.backup = Some(FromBackup { done: true, ..backup.clone() });
            if let Err(error) = facts::rewrite(data_dir, &facts) {
                tracing::warn!(%error, "the data directory does not say that this node votes");
            }
        }
        _ => {}
    }
}

/// Says which of the nodes that should have joined belong to another cluster, until all have joined.
async fn look_for_strangers(shared: &Shared, members: &BTreeMap<u64, String>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let mut is_missing = false;
        for (id, address) in members {
            let knows = |group: &paxos::node::Group| {
                let membership = group.membership();
                let membership = membership.borrow();
                membership.member(NodeId(*id)).is_some() || membership.removed.contains(&NodeId(*id))
            };
            if shared.groups.iter().all(knows) {
                continue;
            }
            is_missing = true;
            if let Ok(told) = shared.tls().security.introduction(address, ANSWER_WITHIN).await
                && told.cluster != shared.settings.cluster_id
            {
                tracing::warn!(
                    "node {id} at {address} belongs to another cluster; stop it, and start it with an empty --data-dir and the \
                     same --restore as this node"
                );
            }
        }
        if !is_missing {
            return;
        }
    }
}
