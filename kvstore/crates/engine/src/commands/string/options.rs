//! The options of `SET`. `MSETEX` and `DELEX` accept some of them too.

use xxhash_rust::xxh3::Xxh3Default;

use crate::commands::prelude::*;

/// The number of hexadecimal digits in a digest.
const DIGEST_DIGITS: usize = 16;

/// The XXH3 hash of a string, in lowercase hexadecimal.
pub(super) fn digest(ctx: &Context<'_>, string: StringRef<'_>) -> Outcome<String> {
    ctx.try_charge(cost::STRING_PASS, string.len())?;
    let mut hasher = Xxh3Default::new();
    string.pieces(0..string.len()).for_each(|(_, piece)| hasher.update(&piece));
    Ok(format!("{:0DIGEST_DIGITS$x}", hasher.digest()))
}

/// How a stored string is compared with an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// `IFEQ`
    Equal,
    /// `IFNE`
    NotEqual,
    /// `IFDEQ`
    DigestEqual,
    /// `IFDNE`
    DigestNotEqual,
}

impl Comparison {
    pub(super) fn parse(option: &[u8]) -> Option<Self> {
        keyword(
            option,
            [
                ("IFEQ", Self::Equal),
                ("IFNE", Self::NotEqual),
                ("IFDEQ", Self::DigestEqual),
                ("IFDNE", Self::DigestNotEqual),
            ],
        )
    }

    /// A missing key is not equal to anything.
    pub(super) fn holds(
        self,
        ctx: &Context<'_>,
        stored: Option<StringRef<'_>>,
        argument: &[u8],
    ) -> Outcome<bool> {
        let is_equal = match (self, stored) {
            (_, None) => false,
            (Self::Equal | Self::NotEqual, Some(stored)) => stored == StringRef::Flat(argument),
            _ if argument.len() != DIGEST_DIGITS => {
                return Err(invalid(format!("must be exactly {DIGEST_DIGITS} hexadecimal characters")));
            }
            (_, Some(stored)) => is(argument, &digest(ctx, stored)?),
        };
        Ok(is_equal == matches!(self, Self::Equal | Self::DigestEqual))
    }
}

/// When a key may be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precondition<'a> {
    /// `NX`
    Missing,
    /// `XX`
    Exists,
    Value(Comparison, &'a [u8]),
}

impl Precondition<'_> {
    pub(super) fn holds(self, ctx: &Context<'_>, key: &[u8]) -> Outcome<bool> {
        match self {
            Self::Missing => Ok(ctx.get(key).is_none()),
            Self::Exists => Ok(ctx.get(key).is_some()),
            Self::Value(comparison, argument) => comparison.holds(ctx, ctx.string(key)?, argument),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SetOptions<'a> {
    pub(super) precondition: Option<Precondition<'a>>,
    /// `GET`
    pub(super) returns_old: bool,
    pub(super) ttl: TtlOption<'a>,
}

impl<'a> SetOptions<'a> {
    /// An option may be repeated, but two different conditions or two different TTL options are an error.
    #[inline]
    pub(super) fn parse(ctx: &Context<'_>, mut operands: Operands<'a>) -> Outcome<Self> {
        let mut found = Self { precondition: None, returns_old: false, ttl: TtlOption::Clear };
        while let Some(option) = operands.next() {
            if is(option, "NX") {
                found.require(Precondition::Missing)?;
            } else if is(option, "XX") {
                found.require(Precondition::Exists)?;
            } else if is(option, "GET") {
                found.returns_old = true;
            } else if let Some(comparison) = Comparison::parse(option)
                && ctx.behavior().has_set_comparisons
            {
                found
                    .require(Precondition::Value(comparison, operands.next().ok_or(CommandError::Syntax)?))?;
            } else {
                found.ttl = found.ttl.with(ctx, option, &mut operands)?;
            }
        }
        Ok(found)
    }

    fn require(&mut self, new: Precondition<'a>) -> Outcome {
        match (self.precondition.replace(new), new) {
            (Some(Precondition::Value(old, _)), Precondition::Value(new, _)) if old == new => Ok(()),
            (Some(old), _) if old != new => Err(CommandError::Syntax),
            _ => Ok(()),
        }
    }
}
