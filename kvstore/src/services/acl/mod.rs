//! Users and their permissions, as defined by Redis' ACL rules.

mod access;
pub(crate) mod categories;
mod password;
mod selector;
#[cfg(test)]
mod tests;
mod unsupported;
mod user;

pub(crate) use self::{
    access::{Access, Provisional},
    password::{may_contain_password, random_password},
    selector::Selector,
    user::{DEFAULT_USER, User, join_selectors},
};
