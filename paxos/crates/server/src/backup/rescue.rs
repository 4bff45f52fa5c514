//! The backup of a replica that does not serve. Only an operator may ask for it, because another may have a later or better state.

use paxos::{Group, node::Condition};

use super::format::poison_caveat;

/// The caveat for a backup of this replica's state as it is. `None` unless its condition allows that.
pub fn rescue_caveat(replica: &Group) -> Option<String> {
    let condition = Some(replica.condition()).filter(|it| it.allows_rescue())?;
    let group = replica.id();
    if condition == Condition::Paused {
        return replica.poison().borrow().as_ref().map(|poison| poison_caveat(group, poison));
    }
    let name = serde_json::json!(condition)["name"].as_str()?.to_owned();
    Some(format!(
        "group {group}: this state was rescued from node {}, whose condition is '{name}'; no majority has confirmed it, so it \
         may lack acknowledged writes, or have other data than clients have seen",
        replica.node()
    ))
}

/// What an operator can do if no replica that serves has provided a backup.
pub fn rescue_advice(program: &str) -> String {
    format!(
        "for a node that is paused, withholds its state or has lost its files, add --rescue ENDPOINT to '{program} backup save'; \
         if a majority is permanently lost, stop the others and run: {program} backup save FILE --data-dir DIR"
    )
}

/// Logs the caveats of a backup that is being restored.
pub(crate) fn warn_of_caveats(caveats: &[String]) {
    caveats.iter().for_each(|caveat| tracing::warn!("the backup may lack acknowledged writes: {caveat}"));
}
