//! The counted, copy-on-write B-tree from which collections are built.

mod node;
mod rebuild;
mod rows;
mod run;
mod scan;
mod separator;
mod stub;
mod summary;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use self::{
    rebuild::Layout,
    rows::Rows,
    run::Row,
    scan::Choice,
    tree::{Edge, Table},
};
