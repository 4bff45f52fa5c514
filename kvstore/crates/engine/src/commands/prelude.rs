//! Imports that nearly every handler needs.

pub(crate) use bytes::BytesMut;
pub(crate) use kvstore_resp::{is, number, write};

pub(crate) use super::common::*;
pub(crate) use crate::{
    exec::{Classes, Context, Loads, cost, operations, reads, writes},
    spec::{CommandError, Keys, Operands, Outcome, invalid, key_specs as key},
    store::{Kind, Record, StringRef},
};
