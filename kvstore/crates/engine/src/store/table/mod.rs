//! The counted, copy-on-write B-tree from which collections are built.
//!
//! Collections need access by rank and by key, copy-on-write clones, and a digest that is maintained incrementally
//! and does not depend on the shape of the tree. One table type provides all of that for the five collection types.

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
    summary::Summary,
    tree::{Edge, Table},
};
