//! The servers under load, and the keys that each of them receives.

use kvstore_engine::{HASH_SLOTS, hash_slot};
use paxos::internal::SmallMap;

use crate::resp::Value;

/// How many random keys are tried before settling for a key that another node owns. With very few keys, a
/// node may own none.
const MAX_DRAWS: usize = 1_000;

/// The prefix of all keys.
const PREFIX: &[u8; 6] = b"bench:";
/// The digits of a key's number.
const DIGITS: usize = 12;
pub(super) const KEY_BYTES: usize = PREFIX.len() + DIGITS;

/// A server that receives load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// Host and port.
    pub address: String,
    /// Whether it serves each hash slot; `None` for all of them.
    slots: Option<Vec<bool>>,
}

impl Target {
    /// A server that receives all keys.
    pub(crate) fn any(address: &str) -> Self {
        Self { address: address.to_owned(), slots: None }
    }

    /// The masters in a `CLUSTER SLOTS` reply, each with its own slots.
    ///
    /// # Errors
    ///
    /// The reply is malformed, or leaves slots unassigned.
    pub(crate) fn masters(reply: &Value) -> Result<Vec<Self>, String> {
        let unreadable = || {
            "malformed CLUSTER SLOTS reply: expected two slots, a host and a port for each range".to_owned()
        };
        let Value::Array(ranges) = reply else {
            return Err(unreadable());
        };
        let mut masters: SmallMap<String, Vec<bool>> = SmallMap::new();
        for range in ranges {
            let (first, last, address) = read(range).ok_or_else(unreadable)?;
            let slots = masters.entry(address).or_insert_with(|| vec![false; HASH_SLOTS.into()]);
            slots.get_mut(first..=last).ok_or_else(unreadable)?.fill(true);
        }
        let is_assigned = |slot: usize| masters.values().any(|slots| slots[slot]);
        if !(0..HASH_SLOTS.into()).all(is_assigned) {
            return Err("CLUSTER SLOTS has unassigned hash slots; wait until every group has a leader".into());
        }
        let target = |(address, slots)| Self { address, slots: Some(slots) };
        Ok(masters.into_iter().map(target).collect())
    }

    /// The first key from `draw` that this server serves.
    pub(super) fn key(&self, mut draw: impl FnMut() -> u64) -> u64 {
        let Some(slots) = &self.slots else {
            return draw();
        };
        for _ in 1..MAX_DRAWS {
            let key = draw();
            if slots[usize::from(hash_slot(&key_name(key)))] {
                return key;
            }
        }
        draw()
    }
}

/// The first slot, last slot and master address of one range.
fn read(range: &Value) -> Option<(usize, usize, String)> {
    let Value::Array(range) = range else {
        return None;
    };
    let [Value::Integer(first), Value::Integer(last), Value::Array(master), ..] = range.as_slice() else {
        return None;
    };
    let [host, Value::Integer(port), ..] = master.as_slice() else {
        return None;
    };
    let slot = |slot: &i64| usize::try_from(*slot).ok();
    let address = match host.to_text() {
        host if host.is_empty() => return None,
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    };
    Some((slot(first)?, slot(last)?, address))
}

/// The key with this number.
pub(super) fn key_name(mut key: u64) -> [u8; KEY_BYTES] {
    let mut name = [0; KEY_BYTES];
    let (prefix, digits) = name.split_at_mut(PREFIX.len());
    prefix.copy_from_slice(PREFIX);
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (key % 10) as u8;
        key /= 10;
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: i64, last: i64, port: i64) -> Value {
        range_at("host", first, last, port)
    }

    fn range_at(host: &'static str, first: i64, last: i64, port: i64) -> Value {
        let master = Value::Array(vec![Value::Bulk(host.into()), Value::Integer(port)]);
        Value::Array(vec![Value::Integer(first), Value::Integer(last), master])
    }

    #[test]
    fn an_ipv6_host_is_bracketed() {
        let masters = Target::masters(&Value::Array(vec![range_at("::1", 0, 16_383, 7001)]));
        assert_eq!(masters.unwrap()[0].address, "[::1]:7001");
    }

    #[test]
    fn each_master_takes_the_keys_of_its_slots() {
        let reply = Value::Array(vec![range(0, 99, 1), range(100, 16_000, 2), range(16_001, 16_383, 1)]);
        let masters = Target::masters(&reply).unwrap();
        assert_eq!(masters.len(), 2);
        for master in &masters {
            let mut next = 0;
            for _ in 0..100 {
                let draw = || {
                    next += 1;
                    next
                };
                let slot = hash_slot(&key_name(master.key(draw)));
                assert_eq!((100..=16_000).contains(&slot), master.address == "host:2");
            }
        }
    }

    #[test]
    fn an_incomplete_or_malformed_slot_map_is_rejected() {
        let of = |ranges: Vec<Value>| Target::masters(&Value::Array(ranges));
        assert!(of(vec![range(0, 16_382, 1)]).unwrap_err().contains("unassigned"));
        let no_host = range_at("", 0, 16_383, 1);
        for bad in [range(0, 16_384, 1), range(-1, 5, 1), range(9, 3, 1), Value::Null, no_host] {
            assert!(of(vec![bad]).unwrap_err().contains("CLUSTER SLOTS"));
        }
        assert!(Target::masters(&Value::Null).is_err());
    }
}
