//! Lists the entries as text, to show where replicas differ.

use ciborium::Value;
use paxos::{
    MachineError,
    comparison::{Contents, Visit},
};

use super::{fault::Fault, record, snapshot::Frozen};

/// A view that could not be opened fails the comparison, instead of passing for an empty state.
pub(super) struct Entries(pub(super) Result<Frozen, Fault>);

impl Contents for Entries {
    fn list(self: Box<Self>, visit: &mut Visit<'_>) -> Result<(), MachineError> {
        self.0?.read(|key, stored| {
            let (hash, cbor) = record::parse(&key, &stored)?;
            let mut parts = key.splitn(2, |byte| *byte == 0);
            let [table, key] = [(); 2].map(|()| parts.next().unwrap_or_default());
            let value = ciborium::from_reader(cbor).map_or_default(|value| text(&value));
            visit(
                &format!("{}[{}]", table.escape_ascii(), key.escape_ascii()),
                &format!("#{hash:016x} {value}"),
            )
        })
    }
}

/// Equal values must give equal texts, so elements are sorted, and empty fields omitted. The hash shows the order.
fn text(value: &Value) -> String {
    let sorted = |mut parts: Vec<String>| {
        parts.sort();
        parts.join(", ")
    };
    match value {
        Value::Integer(integer) => i128::from(*integer).to_string(),
        Value::Float(float) => float.to_string(),
        Value::Bool(flag) => flag.to_string(),
        Value::Text(text) => format!("{text:?}"),
        Value::Bytes(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Value::Tag(_, inner) => text(inner),
        Value::Array(elements) => format!("[{}]", sorted(elements.iter().map(text).collect())),
        Value::Map(entries) => {
            let fields = entries.iter().map(|(key, value)| (key, text(value)));
            let set =
                fields.filter(|(_, value)| !["null", "0", "false", "\"\"", "[]", "{}"].contains(&&**value));
            format!("{{{}}}", sorted(set.map(|(key, value)| format!("{}: {value}", text(key))).collect()))
        }
        _ => "null".into(),
    }
}
