//! The node status that is attached to every heartbeat.

use std::fmt;

use kvstore_engine::ClusterVersion;

use super::load::Load;

/// What a node announces about itself. It is encoded as words, such as `level=2 short`. Readers skip unknown
/// words, so a release can add new ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Announcement {
    /// The newest cluster version that the node supports; 1 if it announces none.
    pub(crate) version: ClusterVersion,
    /// The node runs with `--hold-level`.
    pub(crate) holds_version: bool,
    /// The node is out of disk space. Release 0.2.0 also sets this when it is out of memory.
    pub(crate) is_full: bool,
    /// The node has blocked clients or subscribers, so it should learn of commits at once.
    pub(crate) is_listening: bool,
    /// The node's load during the last second. Omitted while the node is idle.
    pub(crate) load: Load,
    /// The node's `--max-memory`.
    pub(crate) memory_limit: Option<u64>,
    /// The reduced memory limit that the node asks for while its resident memory is close to its cgroup's
    /// limit, so that it is not OOM-killed.
    pub(crate) pressure_limit: Option<u64>,
}

impl Announcement {
    /// Parses what [`Display`](fmt::Display) wrote in any release.
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        let mut parsed = Self::default();
        for word in String::from_utf8_lossy(bytes).split(' ') {
            match word.split_once('=') {
                Some(("level", version)) => {
                    parsed.version = version.parse().map_or(parsed.version, ClusterVersion);
                }
                Some(("load", load)) => parsed.load = Load::parse(load).unwrap_or_default(),
                Some(("memory", bytes)) => {
                    parsed.memory_limit = bytes.parse().ok().filter(|bytes| *bytes > 0);
                }
                Some(("pressure", bytes)) => parsed.pressure_limit = bytes.parse().ok(),
                None if word == "hold" => parsed.holds_version = true,
                None if word == "short" => parsed.is_full = true,
                None if word == "listens" => parsed.is_listening = true,
                _ => {}
            }
        }
        parsed
    }
}

impl fmt::Display for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level={}", self.version)?;
        if self.load != Load::default() {
            write!(f, " load={}", self.load)?;
        }
        self.memory_limit.iter().try_for_each(|bytes| write!(f, " memory={bytes}"))?;
        self.pressure_limit.iter().try_for_each(|bytes| write!(f, " pressure={bytes}"))?;
        f.write_str(if self.holds_version { " hold" } else { "" })?;
        f.write_str(if self.is_full { " short" } else { "" })?;
        f.write_str(if self.is_listening { " listens" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements_round_trip_and_unknown_words_are_skipped() {
        for (holds_version, is_full, is_listening) in
            [(false, false, false), (true, false, false), (false, true, false), (true, true, true)]
        {
            let load = Load { reads: 1, writes: 2, p99_micros: 3, hits: 4, misses: u32::MAX };
            let memory_limit = is_full.then_some(1 << 40);
            let sent = Announcement {
                version: ClusterVersion(7),
                holds_version,
                is_full,
                is_listening,
                load,
                memory_limit,
                pressure_limit: is_listening.then_some(7),
            };
            assert_eq!(Announcement::parse(sent.to_string().as_bytes()), sent);
        }
        let newer = Announcement::parse(b"color=red level=3 fast short shorter=1");
        assert_eq!(
            newer,
            Announcement { version: ClusterVersion(3), is_full: true, ..Announcement::default() }
        );
        for invalid in [&b""[..], b"level=", b"level=-1", b"\xff\xfe", b"=", b"load=1,2"] {
            assert_eq!(Announcement::parse(invalid), Announcement::default());
        }
    }
}
