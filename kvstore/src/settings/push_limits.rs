//! The `client-output-buffer-limit` setting.

use std::{fmt, time::Duration};

use super::{size, tuned::Tuned};

/// The limits on a client's queue of push messages. Clones share the values.
#[derive(Clone, Debug)]
pub(crate) struct PushLimits([Tuned; 3]);

impl Default for PushLimits {
    /// Redis' defaults for subscribers.
    fn default() -> Self {
        Self([32 << 20, 8 << 20, 60].map(Tuned::new))
    }
}

impl PushLimits {
    /// A client whose queue exceeds this is disconnected at once.
    pub(crate) fn hard_bytes(&self) -> usize {
        bytes_or_unlimited(&self.0[0])
    }

    /// A client whose queue stays above this for [`soft_time`](Self::soft_time) is disconnected.
    pub(crate) fn soft_bytes(&self) -> usize {
        bytes_or_unlimited(&self.0[1])
    }

    pub(crate) fn soft_time(&self) -> Duration {
        Duration::from_secs(self.0[2].get())
    }

    /// Parses `class hard soft seconds`, repeated. Returns the limits of the class `pubsub`, if it is given.
    pub(super) fn parse(text: &str) -> Result<Option<Self>, String> {
        let words: Vec<&str> = text.split_ascii_whitespace().collect();
        let (classes @ [_, ..], []) = words.as_chunks::<4>() else {
            return Err("Wrong number of arguments in buffer limit configuration.".into());
        };
        let mut pubsub = None;
        for [class, hard, soft, seconds] in classes {
            let (Ok(hard), Ok(soft), Ok(seconds)) =
                (size::parse(hard), size::parse(soft), seconds.parse::<u32>())
            else {
                return Err(
                    "Error in hard, soft or soft_seconds setting in buffer limit configuration.".into()
                );
            };
            match class.to_ascii_lowercase().as_str() {
                "pubsub" => pubsub = Some(Self([hard, soft, seconds.into()].map(Tuned::new))),
                "normal" if hard > 0 || soft > 0 => {
                    return Err(
                        "use client-query-buffer-limit and maxmemory-clients for normal clients".into()
                    );
                }
                // No client is a replica.
                "normal" | "replica" | "slave" => {}
                _ => return Err("Invalid client class specified in buffer limit configuration.".into()),
            }
        }
        Ok(pubsub)
    }

    pub(super) fn copy_from(&self, other: &Self) {
        self.0.iter().zip(&other.0).for_each(|(own, other)| own.set(other.get()));
    }
}

fn bytes_or_unlimited(limit: &Tuned) -> usize {
    usize::try_from(limit.get()).ok().filter(|bytes| *bytes > 0).unwrap_or(usize::MAX)
}

impl fmt::Display for PushLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [hard, soft, seconds] = self.0.each_ref().map(Tuned::get);
        write!(f, "normal 0 0 0 slave 0 0 0 pubsub {hard} {soft} {seconds}")
    }
}
