//! What a data directory knows of its node and cluster.

use std::{collections::BTreeMap, fmt::Display, io::Write, path::Path};

use paxos::ClusterId;
use serde::{Deserialize, Serialize};

use super::{
    Failure, join,
    plan::{Plan, cluster_id},
};

pub(super) const FILE: &str = "kvstore.json";
pub(super) const FORMAT: u32 = 2;

/// Who a node is, and which cluster it belongs to. Never changes, but for the addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Facts {
    pub(super) format: u32,
    pub(super) storage: String,
    /// The cluster's id, in hexadecimal: nodes of another one are strangers.
    pub(super) cluster: String,
    /// The cluster's name, if it was given one.
    pub(super) name: Option<String>,
    pub(super) node: u64,
    pub(super) groups: u16,
    /// The nodes that founded the cluster, with the addresses of that time; none on a node that joined later.
    pub(super) members: BTreeMap<u64, String>,
    /// Where the others reach this node.
    pub(super) peer: String,
    /// Where it listens to them, if that is another address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) listen: Option<String>,
    /// Where nodes of the cluster talk to each other, as `--join` last said, or `--cluster` if all have moved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) join: Vec<String>,
    /// The backup from which the cluster was founded, if this node was there then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) backup: Option<FromBackup>,
    /// `--cluster` says where this node is now: the members may be told.
    #[serde(skip)]
    pub(super) is_placed: bool,
}

/// How a cluster begins with a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FromBackup {
    /// The backup's id.
    pub(super) id: String,
    /// The node that founds the cluster has all of it; any other node votes.
    pub(super) done: bool,
}

impl Facts {
    /// As one of the first nodes of a cluster that begins with a backup; which cluster, with how many groups, and whom to join.
    pub(super) fn restored(
        plan: &Plan,
        members: &BTreeMap<u64, String>,
        (cluster, groups, join): (ClusterId, u16, Vec<String>),
        backup: FromBackup,
    ) -> Self {
        let facts = Self::founder(plan, members);
        Self { cluster: cluster.to_string(), groups, join, backup: Some(backup), ..facts }
    }

    /// Whether this node founds a cluster and does not have all of the backup yet with which that begins.
    pub(super) fn awaits_backup(&self) -> bool {
        self.backup.as_ref().is_some_and(|backup| !backup.done) && self.is_first()
    }

    /// Whether this node has the lowest id of those that were there when the cluster was founded.
    fn is_first(&self) -> bool {
        self.members.keys().next() == Some(&self.node)
    }

    /// The voters with which the groups begin; none on a node that joins them.
    pub(super) fn first_voters(&self) -> BTreeMap<u64, String> {
        match &self.backup {
            None => self.members.clone(),
            Some(_) if self.is_first() => BTreeMap::from([(self.node, self.peer.clone())]),
            Some(_) => BTreeMap::new(),
        }
    }

    /// As a founder of a cluster.
    pub(super) fn founder(plan: &Plan, members: &BTreeMap<u64, String>) -> Self {
        let groups = plan.groups.unwrap_or(1);
        let own = members.get(&plan.id).cloned().unwrap_or_default();
        Self {
            format: FORMAT,
            storage: plan.backend.name().to_owned(),
            cluster: cluster_id(plan.cluster_name.as_deref(), members, groups).to_string(),
            name: plan.cluster_name.clone(),
            node: plan.id,
            groups,
            members: members.clone(),
            peer: plan.peer.clone().unwrap_or(own),
            listen: plan.listen.clone(),
            join: Vec::new(),
            backup: None,
            is_placed: false,
        }
    }

    /// As a node that joins a running cluster.
    pub(super) async fn joiner(plan: &Plan) -> Result<Self, Failure> {
        let peer = plan.peer.clone().ok_or_else(|| {
            Failure::usage("--join needs --peer host:port, where this node talks to the others")
        })?;
        let (cluster, told) = join::learn(&plan.security, &plan.join, plan.id).await?;
        let differs = |what: &str, theirs: &dyn Display, given: &dyn Display| {
            Err(Failure::usage(format!(
                "{what} {given} is not that of the cluster, which has {theirs}; leave it out"
            )))
        };
        if let Some(groups) = plan.groups
            && groups != told.groups
        {
            return differs("--groups", &told.groups, &groups);
        }
        if let Some(name) = &plan.cluster_name
            && told.name.as_ref() != Some(name)
        {
            return differs("--cluster-id", &told.name.as_deref().unwrap_or("none"), name);
        }
        Ok(Self {
            format: FORMAT,
            storage: plan.backend.name().to_owned(),
            cluster: cluster.to_string(),
            name: told.name,
            node: plan.id,
            groups: told.groups,
            members: BTreeMap::new(),
            peer,
            listen: plan.listen.clone(),
            join: plan.join.clone(),
            backup: None,
            is_placed: false,
        })
    }

    /// Where this node listens to the others.
    pub(super) fn listen(&self) -> &str {
        self.listen.as_ref().unwrap_or(&self.peer)
    }

    /// Where to ask for nodes of the cluster while none that is known answers.
    pub(super) fn seeds(&self) -> Vec<String> {
        self.join.iter().chain(self.members.values()).cloned().collect()
    }

    pub(super) fn cluster(&self) -> Result<ClusterId, Failure> {
        let id = u64::from_str_radix(&self.cluster, 16);
        id.map(ClusterId)
            .map_err(|_| Failure::error(format!("the cluster id '{}' in {FILE} is no number", self.cluster)))
    }
}

/// Writes the facts of a node that runs, if it has them in its directory.
pub(super) fn rewrite(data_dir: &Path, facts: &Facts) -> std::io::Result<()> {
    let file = data_dir.join(FILE);
    if file.exists() { replace(data_dir, &file, facts) } else { Ok(()) }
}

/// Writes them so that there are either the old ones or the new ones, whatever happens.
pub(super) fn replace(directory: &Path, file: &Path, facts: &Facts) -> std::io::Result<()> {
    let temporary = file.with_extension("tmp");
    let mut text = serde_json::to_vec_pretty(facts)?;
    text.push(b'\n');
    let options = &mut paxos::directory::private();
    let mut written = options.write(true).create(true).truncate(true).open(&temporary)?;
    written.write_all(&text)?;
    written.sync_all()?;
    std::fs::rename(&temporary, file)?;
    std::fs::File::open(directory)?.sync_all()
}
