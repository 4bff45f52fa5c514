//! The backup of a replica that does not serve. It is the last resort, because another may have a later or better state.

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
        "group {group}: this is the state of node {}, whose condition is '{name}'; no majority has confirmed it, and \
         another node may have later writes or other data",
        replica.node()
    ))
}
