//! The `notify-keyspace-events` setting.

use std::{fmt, str::FromStr};

use kvstore_engine::events::Classes;

/// Which keyspace notifications are published. It is parsed from and displayed in Redis' notation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceEvents(u32);

// The low 16 bits are the engine's event classes. `MODULES` events never occur.
const MODULES: u32 = 1 << 17;
const KEYSPACE: u32 = 1 << 18;
const KEYEVENT: u32 = 1 << 19;

/// In Redis' order.
const FLAGS: [(char, u32); 13] = [
    ('g', Classes::GENERIC.bits()),
    ('$', Classes::STRING.bits()),
    ('l', Classes::LIST.bits()),
    ('s', Classes::SET.bits()),
    ('h', Classes::HASH.bits()),
    ('z', Classes::ZSET.bits()),
    ('x', Classes::EXPIRED.bits()),
    ('e', Classes::EVICTED.bits()),
    ('t', Classes::STREAM.bits()),
    ('d', MODULES),
    ('n', Classes::NEW.bits()),
    ('K', KEYSPACE),
    ('E', KEYEVENT),
];

/// `A` stands for the first ten flags.
const FLAGS_IN_ALL: usize = 10;

fn all() -> u32 {
    FLAGS[..FLAGS_IN_ALL].iter().fold(0, |all, (_, bits)| all | bits)
}

impl KeyspaceEvents {
    pub(crate) const fn bits(self) -> u64 {
        self.0 as u64
    }

    pub(crate) const fn from_bits(bits: u64) -> Self {
        Self(bits as u32)
    }

    /// The event classes that are published on any channel.
    pub(crate) const fn classes(self) -> Classes {
        if self.has_keyspace() || self.has_keyevent() { Classes::from_bits(self.0) } else { Classes::NONE }
    }

    /// `K`: one channel per key.
    pub(crate) const fn has_keyspace(self) -> bool {
        self.0 & KEYSPACE != 0
    }

    /// `E`: one channel per event.
    pub(crate) const fn has_keyevent(self) -> bool {
        self.0 & KEYEVENT != 0
    }
}

impl FromStr for KeyspaceEvents {
    type Err = &'static str;

    fn from_str(flags: &str) -> Result<Self, Self::Err> {
        if flags.contains('m') {
            return Err("kvstore does not publish key misses; remove the class 'm'");
        }
        let bits = |flag| match FLAGS.iter().find(|(known, _)| *known == flag) {
            _ if flag == 'A' => Some(all()),
            found => found.map(|(_, bits)| *bits),
        };
        let bits = flags.chars().try_fold(0, |sum, flag| Some(sum | bits(flag)?));
        bits.map(Self).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    }
}

impl fmt::Display for KeyspaceEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.0 & all() == all();
        f.write_str(if has_all { "A" } else { "" })?;
        let rest = if has_all { &FLAGS[FLAGS_IN_ALL..] } else { &FLAGS[..] };
        rest.iter().filter(|(_, bits)| self.0 & bits != 0).try_for_each(|(flag, _)| write!(f, "{flag}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_is_displayed_as_in_redis() {
        for (given, displayed) in [
            ("", ""),
            ("KEA", "AKE"),
            ("g$lKE", "g$lKE"),
            ("Eg$lshzxetd", "AE"),
            ("nKA", "AnK"),
            ("xE", "xE"),
        ] {
            let setting: KeyspaceEvents = given.parse().unwrap();
            assert_eq!(setting.to_string(), displayed);
            assert_eq!(KeyspaceEvents::from_bits(setting.bits()), setting);
        }
        assert!("KEq".parse::<KeyspaceEvents>().is_err());
        assert!("KEm".parse::<KeyspaceEvents>().unwrap_err().contains("key misses"));
        let classes = |flags: &str| flags.parse::<KeyspaceEvents>().unwrap().classes();
        assert_eq!(classes("A"), Classes::NONE, "without K or E nothing is published");
        assert!(classes("Kx").intersects(Classes::EXPIRED) && !classes("Kx").intersects(Classes::GENERIC));
    }
}
