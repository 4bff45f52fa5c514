//! The gRPC services.

mod errors;
mod methods;
mod node;
mod pages;
mod watch;

use paxos::service::Replica;
use paxos_server::{axum::Router, kv::KvMachine};
use tonic::service::Routes;

use self::node::Api;
use crate::{pb::*, store::Store};

/// Any other method is `UNIMPLEMENTED`.
pub fn routes(replica: Replica<KvMachine<Store>>) -> Router {
    let api = Api::new(replica);
    Routes::new(kv_server::KvServer::new(api.clone()))
        .add_service(watch_server::WatchServer::new(watch::Watches::new(api.clone())))
        .add_service(lease_server::LeaseServer::new(api.clone()))
        .add_service(cluster_server::ClusterServer::new(api.clone()))
        .add_service(maintenance_server::MaintenanceServer::new(api))
        .into_axum_router()
}
