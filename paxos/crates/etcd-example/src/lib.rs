//! The part of etcd's v3 API that Kubernetes uses, as an example of a gRPC service. `README.md` says which part.
//!
//! [`store`] is the replicated state, and [`api`] turns each method into a command or a query.

#![allow(missing_docs, clippy::wildcard_imports)]

pub mod api;
pub mod store;

/// Generated from `etcd.proto`.
#[allow(clippy::pedantic, unused_qualifications)]
pub mod pb {
    tonic::include_proto!("etcdserverpb");
}

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

/// Puts a message into a command or a table, in protobuf's own encoding.
#[derive(Clone, Debug, Default)]
pub struct Proto<M>(pub M);

impl<M: prost::Message> Serialize for Proto<M> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0.encode_to_vec())
    }
}

impl<'de, M: prost::Message + Default> Deserialize<'de> for Proto<M> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        M::decode(Bytes::deserialize(from)?).map(Self).map_err(D::Error::custom)
    }
}
