//! Parsing and reporting of expiry times.

use kvstore_resp::is;

use super::args::{integer, keyword};
use crate::exec::{Classes, Context};
use crate::spec::{CommandError, Operands, Outcome, invalid};

/// The unit and origin of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl TimeUnit {
    pub(crate) fn parse(option: &[u8]) -> Option<Self> {
        keyword(
            option,
            [
                ("EX", Self::Seconds),
                ("PX", Self::Millis),
                ("EXAT", Self::UnixSeconds),
                ("PXAT", Self::UnixMillis),
            ],
        )
    }

    /// Converts `amount` to a time on the group's clock, which may be negative. Returns `None` on overflow.
    pub(crate) fn unix_millis(self, ctx: &Context<'_>, amount: i64) -> Outcome<Option<i64>> {
        let millis = match self {
            Self::Seconds | Self::UnixSeconds => amount.checked_mul(1_000),
            Self::Millis | Self::UnixMillis => Some(amount),
        };
        let from = match self {
            Self::Seconds | Self::Millis => ctx.time()?.try_into().unwrap_or(i64::MAX),
            Self::UnixSeconds | Self::UnixMillis => ctx.store().clock_offset(),
        };
        // A lag must not make a valid time invalid.
        Ok(millis.and_then(|millis| Some(millis.checked_add(from)?.max(millis.min(1)))))
    }

    /// Parses the expiry time of `SET` and similar commands, for which `amount` must be positive.
    pub(crate) fn expires_at(self, ctx: &Context<'_>, amount: &[u8], command: &str) -> Outcome<u64> {
        let amount = integer(amount)?;
        let unix_millis = if amount > 0 { self.unix_millis(ctx, amount)? } else { None };
        unix_millis
            .and_then(|unix_millis| u64::try_from(unix_millis).ok())
            .ok_or_else(|| invalid_expire_time(command))
    }
}

pub(crate) fn invalid_expire_time(command: &str) -> CommandError {
    invalid(format!("invalid expire time in '{command}' command"))
}

/// A condition for changing a TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Nx,
    Xx,
    Gt,
    Lt,
}

impl Condition {
    pub(crate) fn parse(option: &[u8]) -> Option<Self> {
        keyword(option, [("NX", Self::Nx), ("XX", Self::Xx), ("GT", Self::Gt), ("LT", Self::Lt)])
    }

    /// Whether the expiry time may change from `current` to `new`. A missing TTL counts as infinite.
    pub(crate) fn allows(self, current: Option<u64>, new: i64) -> bool {
        let current = current.map(|current| i64::try_from(current).unwrap_or(i64::MAX));
        match self {
            Self::Nx => current.is_none(),
            Self::Xx => current.is_some(),
            Self::Gt => current.is_some_and(|current| new > current),
            Self::Lt => current.is_none_or(|current| new < current),
        }
    }
}

/// What a write does to the TTL of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TtlOption<'a> {
    Clear,
    /// `KEEPTTL`
    Keep,
    /// `EX`, `PX`, `EXAT` or `PXAT`, with its argument.
    Set(TimeUnit, &'a [u8]),
}

impl<'a> TtlOption<'a> {
    /// Applies another option. Fails if it is not a TTL option or conflicts with an earlier one.
    pub(crate) fn with(self, ctx: &Context<'_>, option: &[u8], operands: &mut Operands<'a>) -> Outcome<Self> {
        let unit = TimeUnit::parse(option);
        let is_kept = is(option, "KEEPTTL");
        if !ctx.behavior().has_ttl_options && (is_kept || unit.is_some()) {
            return Err(invalid("keys that expire are not supported by this version"));
        }
        if is_kept && !matches!(self, Self::Set(..)) {
            return Ok(Self::Keep);
        }
        let unit = unit.ok_or(CommandError::Syntax)?;
        let is_compatible = match self {
            Self::Clear => true,
            Self::Keep => false,
            Self::Set(other, _) => other == unit,
        };
        let amount = operands.next().filter(|_| is_compatible).ok_or(CommandError::Syntax)?;
        Ok(Self::Set(unit, amount))
    }
}

/// The remaining TTL in milliseconds of an unexpired key or field. The result is at least 1.
pub(crate) fn remaining_ttl(ctx: &Context<'_>, expires_at: u64) -> u64 {
    expires_at.saturating_sub(ctx.now()).max(1)
}

/// Sets the expiry time of a key, or deletes the key if that time has passed.
pub(crate) fn expire_at(ctx: &mut Context<'_>, key: &[u8], expires_at: u64) {
    if ctx.has_passed(expires_at) {
        ctx.delete(key);
    } else {
        ctx.set_expiry(key, Some(expires_at));
        ctx.notify(Classes::GENERIC, "expire", key);
    }
}
