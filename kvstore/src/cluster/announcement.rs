//! The node status that is attached to every heartbeat.

use std::fmt;

use kvstore_engine::{ClusterVersion, Shards};

use super::load::Load;

/// What a node announces about itself. It is encoded as words, such as `level=2 short`. Readers skip unknown
/// words, so a release can add new ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Announcement {
    /// The newest cluster version that the node supports; 1 if it announces none.
    pub(crate) version: ClusterVersion,
    /// The node runs with `--hold-level`.
    pub(crate) holds_version: bool,
    /// The node is out of disk space.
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
    /// The node presents itself as part of a Redis Cluster, and redirects clients.
    pub(crate) redirects: bool,
    /// In a sharded cluster, the groups that the node leads.
    pub(crate) leads: GroupSet,
    /// In a sharded cluster, the node's memory, if it is limited.
    pub(crate) usage: Option<MemoryUsage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryUsage {
    pub(crate) used: u64,
    /// `maxmemory`.
    pub(crate) configured: u64,
    /// The possibly lower limit in effect.
    pub(crate) limit: u64,
}

impl MemoryUsage {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(',');
        let mut next = || numbers.next()?.parse().ok();
        Some(Self { used: next()?, configured: next()?, limit: next()? })
    }
}

/// One bit per group. It is encoded as hexadecimal words, lowest groups first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupSet([u64; Shards::MAX_GROUPS as usize / 64]);

impl GroupSet {
    pub(crate) fn insert(&mut self, group: usize) {
        if let Some(word) = self.0.get_mut(group / 64) {
            *word |= 1 << (group % 64);
        }
    }

    pub(crate) fn contains(&self, group: usize) -> bool {
        self.0.get(group / 64).is_some_and(|word| word >> (group % 64) & 1 == 1)
    }

    fn parse(text: &str) -> Self {
        let mut set = Self::default();
        for (word, digits) in set.0.iter_mut().zip(text.split(',')) {
            *word = u64::from_str_radix(digits, 16).unwrap_or_default();
        }
        set
    }
}

impl FromIterator<usize> for GroupSet {
    fn from_iter<I: IntoIterator<Item = usize>>(groups: I) -> Self {
        let mut set = Self::default();
        groups.into_iter().for_each(|group| set.insert(group));
        set
    }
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
                Some(("leads", groups)) => parsed.leads = GroupSet::parse(groups),
                Some(("usage", usage)) => parsed.usage = MemoryUsage::parse(usage),
                None if word == "redirects" => parsed.redirects = true,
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
        if let Some(MemoryUsage { used, configured, limit }) = self.usage {
            write!(f, " usage={used},{configured},{limit}")?;
        }
        let words = self.leads.0.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
        for (at, word) in self.leads.0.iter().take(words).enumerate() {
            write!(f, "{}{word:x}", if at == 0 { " leads=" } else { "," })?;
        }
        f.write_str(if self.redirects { " redirects" } else { "" })?;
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
                redirects: is_full,
                leads: [0, 63, 130, 1023].into_iter().filter(|_| is_full).collect(),
                usage: holds_version.then_some(MemoryUsage { used: 1, configured: 3, limit: 2 }),
            };
            assert_eq!(Announcement::parse(sent.to_string().as_bytes()), sent);
        }
        let newer = Announcement::parse(b"color=red level=3 fast short shorter=1");
        assert_eq!(
            newer,
            Announcement { version: ClusterVersion(3), is_full: true, ..Announcement::default() }
        );
        for invalid in
            [&b""[..], b"level=", b"level=-1", b"\xff\xfe", b"=", b"load=1,2", b"leads=x", b"usage=1,2"]
        {
            assert_eq!(Announcement::parse(invalid), Announcement::default());
        }
    }
}
