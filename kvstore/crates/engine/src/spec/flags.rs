//! Redis' command flags.

use std::ops::BitOr;

/// Redis' command flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u16);

impl Flags {
    /// No flags.
    pub const NONE: Self = Self(0);
    /// It may change data.
    pub const WRITE: Self = Self(1);
    /// It reads data and changes none.
    pub const READONLY: Self = Self(1 << 1);
    /// It may add data, so it is rejected when memory or disk is full.
    pub const DENYOOM: Self = Self(1 << 2);
    /// It is an administrative command.
    pub const ADMIN: Self = Self(1 << 3);
    /// Scripts may not call it.
    pub const NOSCRIPT: Self = Self(1 << 4);
    /// It is allowed while the node is starting.
    pub const LOADING: Self = Self(1 << 5);
    /// It is allowed while the node's data may be stale.
    pub const STALE: Self = Self(1 << 6);
    /// It runs in constant or logarithmic time.
    pub const FAST: Self = Self(1 << 7);
    /// It cannot be part of a transaction.
    pub const NO_MULTI: Self = Self(1 << 8);
    /// The positions of its keys depend on its arguments.
    pub const MOVABLEKEYS: Self = Self(1 << 9);
    /// It is a Pub/Sub command.
    pub const PUBSUB: Self = Self(1 << 10);
    /// It may block the client.
    pub const BLOCKING: Self = Self(1 << 11);
    /// It is allowed before authentication.
    pub const NO_AUTH: Self = Self(1 << 12);

    const NAMES: [(Self, &str); 13] = [
        (Self::WRITE, "write"),
        (Self::READONLY, "readonly"),
        (Self::DENYOOM, "denyoom"),
        (Self::ADMIN, "admin"),
        (Self::PUBSUB, "pubsub"),
        (Self::NOSCRIPT, "noscript"),
        (Self::BLOCKING, "blocking"),
        (Self::LOADING, "loading"),
        (Self::STALE, "stale"),
        (Self::NO_AUTH, "no_auth"),
        (Self::FAST, "fast"),
        (Self::NO_MULTI, "no_multi"),
        (Self::MOVABLEKEYS, "movablekeys"),
    ];

    /// The union with `others`.
    #[must_use]
    pub const fn and(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// These flags with `others` cleared.
    #[must_use]
    pub const fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    /// Whether at least one flag of `any` is set.
    pub const fn has(self, any: Self) -> bool {
        self.0 & any.0 != 0
    }

    /// The names that `COMMAND INFO` reports.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.into_iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }
}

impl BitOr for Flags {
    type Output = Self;

    fn bitor(self, others: Self) -> Self {
        self.and(others)
    }
}
