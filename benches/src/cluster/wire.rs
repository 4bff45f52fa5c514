//! The transports that can connect the nodes.

use std::{fmt, net::TcpListener};

use paxos::{NodeId, Transport, plugins::TransportPlugin};
use paxos_transports::{Network, Tcp, TcpConfig};

/// A built-in transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wire {
    /// In-memory queues.
    InProcess,
    /// TCP over loopback.
    Tcp,
}

impl fmt::Display for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::InProcess => "in process",
            Self::Tcp => "tcp",
        })
    }
}

/// Creates a node's transport. Called inside the node's runtime.
pub(super) type Bind = Box<dyn FnOnce() -> Box<dyn Transport> + Send>;

/// Any transport.
#[derive(Clone, Copy, Debug)]
pub(super) enum Link {
    BuiltIn(Wire),
    Plugin(&'static TransportPlugin),
}

impl Link {
    /// The address and the transport of each node.
    pub(super) fn endpoints(self, ids: impl Iterator<Item = NodeId>) -> Vec<(String, Bind)> {
        let network = Network::new();
        let endpoint = |id| -> (String, Bind) {
            match self {
                Self::BuiltIn(Wire::InProcess) => {
                    let transport = network.transport(id);
                    ("in this process".into(), Box::new(|| Box::new(transport)))
                }
                Self::BuiltIn(Wire::Tcp) => {
                    let transport = Tcp::bind(TcpConfig::new("127.0.0.1:0")).expect("a free port");
                    (transport.local_addr().to_string(), Box::new(|| Box::new(transport)))
                }
                Self::Plugin(plugin) => plugin_endpoint(plugin),
            }
        };
        ids.map(endpoint).collect()
    }
}

/// A plug-in cannot report the port that it chose, so a listener reserves one until the plug-in binds it.
fn plugin_endpoint(plugin: &'static TransportPlugin) -> (String, Bind) {
    let reservation = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = reservation.local_addr().expect("a listener has an address").to_string();
    let own = address.clone();
    let bind = move || {
        drop(reservation);
        // The membership is fixed, so no node asks for an introduction.
        (plugin.bind)(&own, String::new())
            .unwrap_or_else(|error| panic!("the transport {} cannot bind {own}: {error}", plugin.name))
    };
    (address, Box::new(bind))
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuiltIn(wire) => wire.fmt(f),
            Self::Plugin(plugin) => f.write_str(plugin.name),
        }
    }
}
