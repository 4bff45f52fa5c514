//! Recognizes a `redis.conf` or an ACL file, and converts it: `kvstore config convert`.

mod command;
mod conversion;
mod directives;
mod parse;
#[cfg(test)]
mod tests;
mod users;

pub(super) use self::{command::run, parse::Format};
