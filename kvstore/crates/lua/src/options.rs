//! What a script can choose, until its run ends.

/// A version of the protocol: scripts see replies in the kinds of the one they have chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// Strings, integers, arrays.
    Two,
    /// Also maps, sets, doubles, booleans.
    Three,
}

/// What functions of the library remember.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) json: Settings,
    /// The state of `math.random`.
    pub(super) random: u64,
    /// The version of the protocol whose kinds of replies the script wants to see.
    pub(super) version: Version,
}

impl Options {
    pub(super) fn new(seed: u64) -> Self {
        Self { json: Settings::default(), random: seed, version: Version::Two }
    }
}

/// What is done with numbers that JSON does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Invalid {
    Refused,
    Written,
    Null,
}

/// How `cjson` works.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) encode_depth: i64,
    pub(super) decode_depth: i64,
    /// Significant digits of numbers.
    pub(super) precision: i64,
    pub(super) encode_invalid: Invalid,
    pub(super) decode_invalid: bool,
    /// A table whose largest index is beyond this, and beyond `sparse_ratio` times its items, is no array: ...
    pub(super) sparse_safe: i64,
    pub(super) sparse_ratio: i64,
    /// ... it becomes an object if this is set, else it is refused.
    pub(super) sparse_convert: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            encode_invalid: Invalid::Refused,
            decode_invalid: true,
            sparse_safe: 10,
            sparse_ratio: 2,
            sparse_convert: false,
        }
    }
}
