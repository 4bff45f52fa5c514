//! Keeps certificates from splitting a cluster whose nodes speak plaintext with each other.
//!
//! Certificates make a node require TLS of its peers. In `kvstore` 0.2.6 they did not, so there a directory has to show
//! that its node has used TLS with them before.

use std::{fs, io, path::Path};

use paxos::internal::directory;

use super::layout::Layout;
use crate::{
    cluster::is_being_rebuilt,
    config::Config,
    error::StartError,
    failure::{Failure, Result},
    manifest::{Manifest, is_first_start},
    net::PeerTls,
    program::Program,
};

/// An empty file that exists if the last start used TLS between nodes.
const FILE: &str = "peer-tls";

/// Fails if TLS would be required only by default, and the other members may not speak it. Changes nothing.
pub(super) fn check(program: Program, layout: &Layout, config: &Config) -> Result<()> {
    let root = &config.node.data_dir;
    let is_implied = config.tls_peers.is_none() && config.peer_tls() == PeerTls::Require;
    let has_run =
        || Manifest::path(program, root).exists() && !is_first_start(root) && !is_being_rebuilt(root);
    if layout.records_peer_tls && is_implied && has_run() && !root.join(FILE).exists() {
        return Err(Failure::usage(format!(
            "certificates turn on TLS between nodes, but {} does not show that this cluster uses it; set --tls-peers off \
             to keep plaintext, prefer to switch node by node, or require if the other nodes speak TLS",
            root.display()
        )));
    }
    Ok(())
}

/// Must precede the end of the first start.
pub(super) fn record(layout: &Layout, config: &Config) -> Result<(), StartError> {
    let root = &config.node.data_dir;
    if !layout.records_peer_tls || !config.node.storage.is_durable() {
        return Ok(());
    }
    set(root, config.peer_tls() != PeerTls::Off)
        .map_err(|error| StartError::DirectoryIo("write to", root.clone(), error))
}

fn set(root: &Path, is_used: bool) -> io::Result<()> {
    let file = root.join(FILE);
    match (is_used, file.exists()) {
        (true, false) => directory::replace_file(&file, b""),
        (false, true) => fs::remove_file(file).and_then(|()| directory::sync(root)),
        _ => Ok(()),
    }
}
