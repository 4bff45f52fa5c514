//! `LCS`.

use crate::commands::prelude::*;
use crate::types::{Match, Subsequence};

operations! {
    group = "string";

    /// Returns the longest common subsequence of two strings.
    LCS = reads(301, lcs).named("lcs", -3, Keys::TWO).slow();
}

#[derive(Debug, Default)]
struct Options {
    length: bool,
    indexes: bool,
    /// `MINMATCHLEN`
    min_length: i64,
    with_lengths: bool,
}

impl Options {
    fn parse(mut operands: Operands<'_>) -> Outcome<Self> {
        let mut found = Self::default();
        while let Some(option) = operands.next() {
            if is(option, "LEN") {
                found.length = true;
            } else if is(option, "IDX") {
                found.indexes = true;
            } else if is(option, "WITHMATCHLEN") {
                found.with_lengths = true;
            } else if is(option, "MINMATCHLEN") {
                let min_length = operands.next().ok_or(CommandError::Syntax)?;
                found.min_length = integer(min_length)?;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        if found.length && found.indexes {
            return Err(invalid("If you want both the length and indexes, please just use IDX."));
        }
        Ok(found)
    }
}

fn lcs(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let one = operands.required()?;
    let other = operands.required()?;
    let string = |key: &[u8]| {
        let string = ctx.string(key).map_err(|_| invalid("The specified keys must contain string values"))?;
        Ok::<_, CommandError>(string.unwrap_or_default())
    };
    let one = string(one)?;
    let other = string(other)?;
    let options = Options::parse(operands)?;
    let max = ctx.limits().lcs_comparisons;
    if one.len().saturating_mul(other.len()) > max {
        return Err(invalid(format!(
            "the values have {} and {} bytes; LCS takes those whose lengths have a product of {max} at the most",
            one.len(),
            other.len()
        )));
    }
    ctx.charge(cost::LCS_COMPARISONS, one.len() * other.len());
    // If one string is empty, the limit above does not bound the other, so read no more bytes than the
    // product of the lengths.
    let copies = [one, other].map(|string| string.read(0..one.len() * other.len()));
    let [one, other] = [&*copies[0], &*copies[1]];
    let common = Subsequence::of(one, other);
    if options.length {
        return reply_count(reply, common.length);
    }
    let matches = common.matches(one, other);
    if options.indexes {
        let length = |(part, _): &Match| part.len() as i64;
        let reported: Vec<&Match> =
            matches.iter().filter(|part| length(part) >= options.min_length).collect();
        write::map(reply, 2);
        write::bulk(reply, b"matches");
        write::array(reply, reported.len());
        for part in reported {
            write::array(reply, if options.with_lengths { 3 } else { 2 });
            for range in [&part.0, &part.1] {
                write::array(reply, 2);
                write::count(reply, range.start as u64);
                write::count(reply, range.end as u64 - 1);
            }
            if options.with_lengths {
                write::integer(reply, length(part));
            }
        }
        write::bulk(reply, b"len");
        write::count(reply, common.length);
    } else {
        let matches: Vec<&[u8]> = matches.into_iter().rev().filter_map(|(range, _)| one.get(range)).collect();
        write::bulk(reply, &matches.concat());
    }
    Ok(())
}
