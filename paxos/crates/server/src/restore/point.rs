//! The point at which a restore stops, and its text form.

use std::{collections::BTreeMap, fmt, str::FromStr};

use paxos::{GroupId, Slot};

use super::time::{format_time, parse_relative_time, parse_time};
use crate::failure::Failure;

/// A point in an archive, parsed from the same text as `--restore-to`. The default is the latest one.
///
/// | text | point |
/// |---|---|
/// | `latest` | everything in the archive |
/// | `2026-12-20T03:15:23Z`, `2026-12-20 04:15:23.5 +01:00` | a time |
/// | `811` | the state after a slot |
/// | `811+3` | that, and the first three commands of the next slot |
/// | `0:811+3,1:790` | a slot for each of these groups |
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestorePoint(pub(super) Point);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Point {
    #[default]
    Latest,
    /// Milliseconds since the Unix epoch.
    Time(u64),
    /// In the only group.
    Position(Position),
    /// Never empty.
    Positions(BTreeMap<GroupId, Position>),
}

/// A place between two commands of a log. An entry is a batch, so a slot alone cannot separate a mistake from the
/// writes that immediately precede it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The last slot that is applied in full.
    pub(crate) slot: Slot,
    /// How many commands of the next slot are applied.
    pub(crate) commands: usize,
}

impl RestorePoint {
    /// `positions` must not be empty.
    pub(crate) const fn at(positions: BTreeMap<GroupId, Position>) -> Self {
        Self(Point::Positions(positions))
    }
}

impl FromStr for RestorePoint {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let text = text.trim();
        let point = if text.eq_ignore_ascii_case("latest") {
            Point::Latest
        } else if let Some(point) =
            parse_position(text).map(Point::Position).or_else(|| parse_positions(text))
        {
            point
        } else if let Some(time) = parse_relative_time(text) {
            let time = format_time(time);
            return Err(Failure::usage(format!(
                "write {time}, which means the same on every node and at every start"
            )));
        } else {
            Point::Time(parse_time(text).ok_or_else(|| {
                Failure::usage(
                    "write latest, a time with its zone such as 2026-12-20T03:15:23Z, a slot, or GROUP:SLOT,... with \
                     each group at most once",
                )
            })?)
        };
        Ok(Self(point))
    }
}

fn parse_position(text: &str) -> Option<Position> {
    let (slot, commands) = text.split_once('+').unwrap_or((text, "0"));
    Some(Position { slot: Slot(number(slot)?), commands: number(commands)? })
}

fn parse_positions(text: &str) -> Option<Point> {
    let mut positions = BTreeMap::new();
    for part in text.split(',') {
        let (group, position) = part.trim().split_once(':')?;
        if positions.insert(GroupId(number(group)?), parse_position(position)?).is_some() {
            return None;
        }
    }
    Some(Point::Positions(positions))
}

/// Rejects leading zeros, because `03:15` is more likely a time of day than a slot of group 3.
fn number<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok().filter(|_| text == "0" || !text.starts_with('0'))
}

/// Manifests store a hash of this text, so it must not change.
impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Point::Latest => f.write_str("latest"),
            Point::Time(time) => f.write_str(&format_time(*time)),
            Point::Position(position) => position.fmt(f),
            Point::Positions(positions) => {
                let parts: Vec<_> = positions.iter().map(|(group, at)| format!("{group}:{at}")).collect();
                f.write_str(&parts.join(","))
            }
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.commands {
            0 => write!(f, "{}", self.slot),
            commands => write!(f, "{}+{commands}", self.slot),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_point_has_one_canonical_text() {
        for (text, canonical) in [
            (" Latest\r\n", "latest"),
            ("811+0", "811"),
            ("1:790, 0:811+3", "0:811+3,1:790"),
            ("2026-12-20t03:15:23z", "2026-12-20T03:15:23.000Z"),
            ("2026-12-20 03:15:23 UTC", "2026-12-20T03:15:23.000Z"),
            ("2026-12-20 04:15:23.5 +01:00", "2026-12-20T03:15:23.500Z"),
            ("2026-12-19T22:15:23.123999-05:00", "2026-12-20T03:15:23.123Z"),
        ] {
            let point: RestorePoint = text.parse().unwrap();
            assert_eq!(point.to_string(), canonical);
            assert_eq!(canonical.parse::<RestorePoint>().unwrap(), point);
        }
    }

    #[test]
    fn an_ambiguous_point_is_rejected() {
        let times =
            ["2026-12-20", "2026-12-20 03:15:23", "2026-02-30T00:00:00Z", "12/20/2026", "03:15", "3:15:23"];
        for text in times.into_iter().chain(["", "-1", "1,234", "1.5", "0:1,0:2", "0:1,2", "5+", "1h ago"]) {
            assert!(text.parse::<RestorePoint>().unwrap_err().text.starts_with("write "), "{text}");
        }
    }
}
