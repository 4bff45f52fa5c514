//! Password hashes, in Redis' format. Passwords themselves are never stored.

use sha2::{Digest as _, Sha256};

use crate::{
    resp::{Args, is, number::hexadecimal},
    settings::{Effect, Setting},
};

/// SHA-256 of a password.
pub(super) type Hash = [u8; 32];

pub(super) fn hash(password: &[u8]) -> Hash {
    Sha256::digest(password).into()
}

/// `bits` random bits in hexadecimal.
pub(crate) fn random_password(bits: usize) -> Result<String, String> {
    let mut random = vec![0; bits.div_ceil(8)];
    getrandom::fill(&mut random)
        .map_err(|error| format!("cannot read the system's random number generator: {error}"))?;
    let mut text = hexadecimal(&random);
    text.truncate(bits.div_ceil(4));
    Ok(text)
}

/// Compares in constant time.
pub(super) fn are_equal(one: &Hash, other: &Hash) -> bool {
    let difference = one.iter().zip(other).fold(0, |sum, (one, other)| sum | (one ^ other));
    std::hint::black_box(difference) == 0
}

/// Parses 64 lowercase hexadecimal digits.
pub(super) fn parse(text: &str) -> Option<Hash> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if text.len() != 64 || !text.as_bytes().iter().all(is_digit) {
        return None;
    }
    let mut hash = Hash::default();
    for (byte, pair) in hash.iter_mut().zip(text.as_bytes().as_chunks::<2>().0) {
        *byte = u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()?;
    }
    Some(hash)
}

/// Whether a command's arguments must be redacted in `MONITOR` and `SLOWLOG`.
pub(crate) fn may_contain_password(args: Args<'_>) -> bool {
    let name = args.get(0);
    // A setting that only Redis has may be a secret, like `masterauth`. After a missing argument, so may any name.
    let is_public =
        |name| Setting::find(name).is_some_and(|setting| !matches!(setting.effect, Effect::Password));
    let sets_password =
        || !args.from(2).step_by(2).all(is_public) || args.from(2).any(|arg| is(arg, "requirepass"));
    ["AUTH", "HELLO", "ACL", "MIGRATE"].iter().any(|command| is(name, command))
        || is(name, "SENTINEL") && (is(args.get(1), "SET") || is(args.get(1), "CONFIG"))
        || is(name, "CONFIG") && !is(args.get(1), "GET") && sets_password()
}
