//! Settings that a script can change for the duration of its run.

/// The RESP version that a script has selected. It determines the reply types that the script sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// RESP2: strings, integers and arrays.
    Two,
    /// RESP3: adds maps, sets, doubles and booleans.
    Three,
}

/// A version of the language and its library. Replicas must use the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Dialect {
    /// The dialect of release 0.2.0, which accepts `elseif` after `else`, and has no `redis.acl_check_cmd`.
    Legacy,
    /// The dialect of Redis 7.4.
    #[default]
    Redis74,
    /// Adds what Redis 8 and Valkey have added: the global `server` with its version fields, `os.clock` and
    /// `cjson.decode_array_with_array_mt`. Accepts a shebang with an empty list of flags, and passes numbers
    /// to commands in their shortest form.
    Redis8,
}

/// Per-run state of the library.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) dialect: Dialect,
    /// The steps that the run had at its start.
    pub(super) steps: u64,
    pub(super) json: Settings,
    /// PRNG state of `math.random`.
    pub(super) random: u64,
    /// The RESP version selected with `redis.setresp`.
    pub(super) version: Version,
}

impl Options {
    pub(super) fn new(seed: u64, dialect: Dialect, steps: u64) -> Self {
        Self { dialect, steps, json: Settings::default(), random: seed, version: Version::Two }
    }
}

/// How to encode NaN and infinity, which JSON cannot represent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Invalid {
    Refused,
    Written,
    Null,
}

/// The configuration of `cjson`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) encode_depth: i64,
    pub(super) decode_depth: i64,
    /// Significant digits in encoded numbers.
    pub(super) precision: i64,
    pub(super) encode_invalid: Invalid,
    pub(super) decode_invalid: bool,
    /// Whether decoded arrays get a metatable that makes them encode as arrays, even if they are empty.
    pub(super) marks_arrays: bool,
    /// An array is excessively sparse if its largest index exceeds both this value and `sparse_ratio` times
    /// its number of items.
    pub(super) sparse_safe: i64,
    pub(super) sparse_ratio: i64,
    /// Whether an excessively sparse array is encoded as an object instead of being rejected.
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
            marks_arrays: false,
            sparse_safe: 10,
            sparse_ratio: 2,
            sparse_convert: false,
        }
    }
}
