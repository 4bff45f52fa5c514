//! Lua scripting in a cluster, with Redis as the reference.

mod clients;
mod functions;
mod hostile;
mod random;
mod replicas;
mod wire;
