//! `notify-keyspace-events`: which events subscribers are told of, and where.

use std::{fmt, str::FromStr};

use crate::machine::events::Classes;

/// Which events subscribers are told of, in the letters of Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceEvents(u32);

/// Behind the bits of the classes: what never happens here, and the channels.
const EVICTED: u32 = 1 << 16;
const MODULES: u32 = 1 << 17;
const TO_KEYS: u32 = 1 << 18;
const TO_EVENTS: u32 = 1 << 19;

/// In Redis' order. What belongs to `A` comes first.
const LETTERS: [(char, u32); 14] = [
    ('g', Classes::GENERIC.bits()),
    ('$', Classes::STRING.bits()),
    ('l', Classes::LIST.bits()),
    ('s', Classes::SET.bits()),
    ('h', Classes::HASH.bits()),
    ('z', Classes::ZSET.bits()),
    ('x', Classes::EXPIRED.bits()),
    ('e', EVICTED),
    ('t', Classes::STREAM.bits()),
    ('d', MODULES),
    ('n', Classes::NEW.bits()),
    ('K', TO_KEYS),
    ('E', TO_EVENTS),
    ('m', Classes::MISSED.bits()),
];

/// So many of the letters are meant by `A`.
const IN_ALL: usize = 10;

fn all() -> u32 {
    LETTERS[..IN_ALL].iter().fold(0, |all, (_, bits)| all | bits)
}

impl KeyspaceEvents {
    /// As a number, to be kept in a [`Tuned`](crate::server::Tuned).
    pub(in crate::server) const fn bits(self) -> u64 {
        self.0 as u64
    }

    /// The setting that was kept as this number.
    pub(in crate::server) const fn from_bits(bits: u64) -> Self {
        Self(bits as u32)
    }

    /// What must be noted for it.
    pub(super) const fn wanted(self) -> Classes {
        if self.tells_keys() || self.tells_events() { Classes::from_bits(self.0) } else { Classes::NONE }
    }

    pub(super) const fn tells_of(self, class: Classes) -> bool {
        self.wanted().intersects(class)
    }

    /// To a channel for each key.
    pub(super) const fn tells_keys(self) -> bool {
        self.0 & TO_KEYS != 0
    }

    /// To a channel for each event.
    pub(super) const fn tells_events(self) -> bool {
        self.0 & TO_EVENTS != 0
    }
}

impl FromStr for KeyspaceEvents {
    type Err = &'static str;

    fn from_str(letters: &str) -> Result<Self, Self::Err> {
        let bits = |letter| match LETTERS.iter().find(|(known, _)| *known == letter) {
            _ if letter == 'A' => Some(all()),
            found => found.map(|(_, bits)| *bits),
        };
        let bits = letters.chars().try_fold(0, |sum, letter| Some(sum | bits(letter)?));
        bits.map(Self).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    }
}

impl fmt::Display for KeyspaceEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.0 & all() == all();
        f.write_str(if has_all { "A" } else { "" })?;
        let rest = if has_all { &LETTERS[IN_ALL..] } else { &LETTERS[..] };
        let set = rest.iter().filter(|(_, bits)| self.0 & bits != 0);
        set.map(|(letter, _)| *letter).try_for_each(|letter| write!(f, "{letter}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_is_told_as_redis_tells_it() {
        for (given, told) in [
            ("", ""),
            ("KEA", "AKE"),
            ("g$lKE", "g$lKE"),
            ("Eg$lshzxetd", "AE"),
            ("mKA", "AKm"),
            ("xE", "xE"),
        ] {
            let setting: KeyspaceEvents = given.parse().unwrap();
            assert_eq!(setting.to_string(), told);
            assert_eq!(KeyspaceEvents::from_bits(setting.bits()), setting);
        }
        assert!("KEq".parse::<KeyspaceEvents>().is_err());
        let wanted = |letters: &str| letters.parse::<KeyspaceEvents>().unwrap().wanted();
        assert_eq!(wanted("A"), Classes::NONE, "without K or E nobody is told");
        assert!(wanted("Kx").intersects(Classes::EXPIRED) && !wanted("Kx").intersects(Classes::GENERIC));
    }
}
