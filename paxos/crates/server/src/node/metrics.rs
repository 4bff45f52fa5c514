//! A node's metrics in Prometheus' text format.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use paxos::metrics::{Exposition, Kind};

use super::status::Instance;
use crate::common::{net::Reloader, process};

pub(super) fn render(node: &Instance) -> String {
    let mut to = Exposition::default();
    for (name, help, value) in [
        (
            "paxos_server_connected_clients",
            "Open HTTP connections and remote handles",
            node.connected_clients() as u64,
        ),
        (
            "paxos_server_disk_free_bytes",
            "Free space on the data directory's disk",
            node.monitor.seen().disk.0,
        ),
        (
            "paxos_server_service_version",
            "The active version of the service",
            node.replicas.versions().0.into(),
        ),
        ("paxos_server_stopping", "1 while this node shuts down", node.is_stopping.load(Relaxed).into()),
        ("process_uptime_seconds", "Time since the server started", node.started.elapsed().as_secs()),
    ] {
        to.family(name, Kind::Gauge, help);
        to.value(&[], value);
    }
    to.family("build_info", Kind::Gauge, "Always 1; the label is the version of the program");
    to.value(&[("version", &node.version)], 1);
    node.archiver.iter().for_each(|archiver| archiver.expose(&mut to));
    node.reloader.expose(&mut to, node.http.certificates.as_ref(), Reloader::METRICS);
    process::expose(&mut to);
    let mut gauges = BTreeMap::<_, u64>::new();
    for (name, help, value) in node.replicas.serving().iter().flat_map(|replica| replica.gauges()) {
        *gauges.entry((name, help)).or_default() += value;
    }
    for ((name, help), value) in gauges {
        to.family(name, Kind::Gauge, help);
        to.value(&[], value);
    }
    (node.own_metrics)(&mut to);
    node.consensus.upgrade().map(|node| node.prometheus()).unwrap_or_default() + &to.into_text()
}
