//! `bootstrap`: lets nodes that wait with `--discover` form a new cluster.

use std::{sync::Arc, time::Duration};

use clap::Args;

use crate::{
    admin::Protocol,
    cluster::Rendezvous,
    config::MAX_INITIAL_MEMBERS,
    duration::duration,
    failure::{Exit, Failure, Result},
    net::{Certificates, check_advertised},
    platform::{Prober, System},
    terminal::{eprint_line, print_line},
};

#[derive(Clone, Debug, Args)]
pub(crate) struct BootstrapOptions {
    /// The nodes' --discover
    #[arg(long, env = "PROGRAM_DISCOVER", value_name = "ADDRESSES", value_delimiter = ',', required = true)]
    discover: Vec<String>,
    /// The nodes' --cluster-id
    #[arg(long, env = "PROGRAM_CLUSTER_ID", value_name = "NAME")]
    cluster_id: String,
    /// The nodes 1 to N become the initial members
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_INITIAL_MEMBERS)))]
    nodes: u8,
    /// How long the nodes may take to start, and to load a backup
    #[arg(long, value_parser = duration, default_value = "1h")]
    within: Duration,
    /// The nodes' --tls-peer-name. With TLS between nodes, this command needs a node's certificate
    /// [default: {program}-node]
    #[arg(long, env = "PROGRAM_TLS_PEER_NAME", value_name = "NAME")]
    tls_peer_name: Option<String>,
}

pub(super) async fn run(
    options: &BootstrapOptions,
    protocol: &dyn Protocol,
    certificates: Option<&Certificates>,
) -> Result {
    options.discover.iter().try_for_each(|seed| check_advertised("--discover", Some(seed)))?;
    let program = protocol.program();
    let peer_name = options.tls_peer_name.clone().unwrap_or_else(|| program.peer_name());
    let security = certificates.map(|it| it.security(Some(peer_name), true)).transpose();
    let security = security.map_err(Failure::usage)?.unwrap_or_default();
    let prober = &Prober {
        platform: Arc::new(System(program.plugins)),
        security: match protocol.password() {
            Some(password) => security.with_password(&password.0),
            None => security,
        },
    };
    let name = &options.cluster_id;
    let mut awaited = String::from("an answer");
    let permitted =
        Rendezvous { program, prober, name, seeds: &options.discover }.permit(options.nodes, |why| {
            if why != awaited {
                eprint_line!("waiting for {why}");
                awaited = why;
            }
        });
    let permitted = tokio::time::timeout(options.within, permitted).await;
    let is_new =
        permitted.map_err(|_| Failure::error(format!("timed out while waiting for {awaited}")))??;
    print_line!("the cluster {name} {}", if is_new { "is bootstrapped" } else { "exists already" });
    Ok(Exit::Ok)
}
