//! A simulated snapshot store.

mod contents;
mod store;

pub(super) use self::{
    contents::{Files, Stored},
    store::{Directory, FileStore, Mishap},
};
