//! The settings of `serve --witness`, which `paxos-server` runs.

use std::sync::Arc;

use paxos::GroupId;
use paxos_server::common::{
    node::{Setup, check_data_directory},
    witness::WitnessConfig,
};

use super::{config::Config, directory, error::Error};
use crate::{admin::protocol::Resp, net};

/// Also runs the startup checks that write nothing and contact no other node.
pub(crate) fn config(config: Config) -> Result<WitnessConfig, Error> {
    config.check()?;
    let setup = Setup { is_witness: true, ..directory::setup(&config)? };
    check_data_directory(&setup)?;
    Ok(WitnessConfig {
        setup,
        version: env!("CARGO_PKG_VERSION"),
        first_group: GroupId(0),
        protocol: Arc::new(Resp(config.platform)),
        http: config.http,
        tls_http: config.tls.http,
        password: Some(config.server.access.password).filter(|password| !password.0.is_empty()),
        certificates: net::certificates().cloned(),
    })
}
