//! Scripts as clients send them to a cluster, with Redis itself as the reference.

mod clients;
mod hostile;
mod random;
mod replicas;
mod wire;
