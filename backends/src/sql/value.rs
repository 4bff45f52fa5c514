//! The values of SQL functions.

/// An argument or result of an SQL function.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// `NULL`.
    Null,
    /// An `INTEGER`.
    Integer(i64),
    /// A `REAL`.
    Real(f64),
    /// `TEXT`. In an argument, invalid UTF-8 is replaced with U+FFFD.
    Text(String),
    /// A `BLOB`.
    Blob(Vec<u8>),
}
