//! Our transports pass the conformance suite, and transports with planted faults do not.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use paxos::{
    NodeId, Transport, TransportError,
    testing::transport::conformance,
    transport::{Deliver, Frames, Inbox, InboxClosed, Incoming, Outgoing, Peer, SendError},
};
use paxos_transports::in_process::{InProcess, Network};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn in_process_conforms() {
    let network = Network::new();
    conformance(|node, _| (network.transport(node), String::new())).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn in_process_conforms_on_one_thread() {
    let network = Network::new();
    conformance(|node, _| (network.transport(node), String::new())).await.unwrap();
}

/// A restarted node listens where it did `before`, so nothing else may take that port in between.
#[cfg(feature = "tcp")]
fn address(before: Option<&str>) -> String {
    before.map_or_else(|| format!("127.0.0.1:{}", paxos_testkit::free_ports(1)[0]), String::from)
}

#[cfg(feature = "tcp")]
mod tcp {
    use paxos_transports::tcp::{Tcp, TcpConfig};

    use super::*;

    fn tcp(_: NodeId, before: Option<&str>) -> (Tcp, String) {
        let listen = address(before);
        let transport = Tcp::bind(TcpConfig {
            max_control_queue_bytes: 4 << 20,
            max_bulk_queue_bytes: 4 << 20,
            ..TcpConfig::new(listen)
        });
        let transport = transport.unwrap();
        let address = transport.local_addr().to_string();
        (transport, address)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow"]
    async fn tcp_conforms() {
        conformance(tcp).await.unwrap();
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn tcp_conforms_on_one_thread() {
        conformance(tcp).await.unwrap();
    }
}

#[cfg(feature = "tls")]
mod tls {
    use paxos_transports::{
        tcp::{Security, Tcp, TcpConfig},
        tls::{CredentialFiles, Credentials},
    };

    use super::*;

    /// One self-signed certificate for all nodes.
    fn security() -> Security {
        let rcgen::CertifiedKey { cert, signing_key } =
            rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let [certificate, key] = ["certificate", "key"].map(|name| directory.path().join(name));
        std::fs::write(&certificate, cert.pem()).unwrap();
        std::fs::write(&key, signing_key.serialize_pem()).unwrap();
        let files =
            CredentialFiles { authorities: Some(certificate.clone()), certificate: Some((certificate, key)) };
        Security::tls(Credentials::load(files).unwrap(), None, true).unwrap()
    }

    async fn conforms() {
        let security = security();
        let tls = |_, before: Option<&str>| {
            let config = TcpConfig {
                max_control_queue_bytes: 4 << 20,
                max_bulk_queue_bytes: 4 << 20,
                ..TcpConfig::new(address(before))
            };
            let transport = Tcp::bind_with(config, security.clone()).unwrap();
            let address = transport.local_addr().to_string();
            (transport, address)
        };
        conformance(tls).await.unwrap();
        assert_eq!(security.plaintext_connections(), 0);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "slow"]
    async fn tls_conforms() {
        conforms().await;
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn tls_conforms_on_one_thread() {
        conforms().await;
    }
}

/// The faults that can be planted.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    SwapsFrames,
    LosesFrames,
    RepeatsFrames,
    HidesRefusals,
    WaitsWhenFull,
    NeverFull,
    DelaysControl,
    HidesDisconnections,
    HidesConnections,
    DeliversAfterClose,
    KeepsFormerPeers,
    AcceptsSecondStart,
    TruncatesBatches,
    ReversesBatches,
    HidesBatchRefusals,
    OverstatesItsLimit,
    NeedsItsOwnRuntime,
    RepeatsDisconnections,
    AcceptsUnknownPeers,
    SharesOneQueue,
    IgnoresNewAddresses,
}

/// A transport that is correct except for one fault.
struct Faulty {
    inner: InProcess,
    fault: Fault,
    refused: AtomicUsize,
    started: AtomicBool,
    peers: Mutex<Vec<Peer>>,
    inbox: Mutex<Option<Arc<FaultyInbox>>>,
}

struct FaultyInbox {
    inner: Inbox,
    fault: Fault,
    held: Mutex<Option<Incoming>>,
    bulk_seen: AtomicBool,
    frames: AtomicUsize,
}

impl Faulty {
    fn new(inner: InProcess, fault: Fault) -> Self {
        Self {
            inner,
            fault,
            refused: AtomicUsize::new(0),
            started: AtomicBool::new(false),
            peers: Mutex::default(),
            inbox: Mutex::default(),
        }
    }
}

#[async_trait]
impl Deliver for FaultyInbox {
    async fn deliver(&self, incoming: Incoming) -> Result<(), InboxClosed> {
        let Incoming::Frames(frames) = &incoming else {
            if self.fault == Fault::RepeatsDisconnections && matches!(incoming, Incoming::Disconnected(_)) {
                self.inner.deliver(incoming.clone()).await?;
            }
            let hidden = match self.fault {
                Fault::HidesDisconnections => matches!(incoming, Incoming::Disconnected(_)),
                Fault::HidesConnections => matches!(incoming, Incoming::Connected(_)),
                _ => false,
            };
            return if hidden { Ok(()) } else { self.inner.deliver(incoming).await };
        };
        let count = self.frames.fetch_add(1, Ordering::Relaxed);
        match self.fault {
            Fault::SwapsFrames => {
                let held = self.held.lock().unwrap().take();
                match held {
                    Some(held) => {
                        self.inner.deliver(incoming).await?;
                        self.inner.deliver(held).await
                    }
                    None if count % 10 == 5 => {
                        *self.held.lock().unwrap() = Some(incoming);
                        Ok(())
                    }
                    None => self.inner.deliver(incoming).await,
                }
            }
            Fault::DelaysControl => {
                let is_bulk = frames.iter().any(|frame| frame.message().unwrap().is_bulk());
                if is_bulk {
                    self.bulk_seen.store(true, Ordering::SeqCst);
                } else if self.bulk_seen.load(Ordering::SeqCst) {
                    let inner = self.inner.clone();
                    tokio::spawn(async move {
                        tokio::time::sleep(Duration::from_secs(1)).await;
                        inner.deliver(incoming).await
                    });
                    return Ok(());
                }
                self.inner.deliver(incoming).await
            }
            Fault::LosesFrames if count % 50 == 20 => Ok(()),
            Fault::RepeatsFrames if count % 50 == 20 => {
                self.inner.deliver(incoming.clone()).await?;
                self.inner.deliver(incoming).await
            }
            _ => self.inner.deliver(incoming).await,
        }
    }
}

#[async_trait]
impl Transport for Faulty {
    async fn start(&self, inbox: Inbox) -> Result<(), TransportError> {
        if self.fault == Fault::AcceptsSecondStart && self.started.swap(true, Ordering::SeqCst) {
            return Ok(());
        }
        let identity = inbox.identity;
        let inbox = Arc::new(FaultyInbox {
            inner: inbox,
            fault: self.fault,
            held: Mutex::default(),
            bulk_seen: AtomicBool::new(false),
            frames: AtomicUsize::new(0),
        });
        *self.inbox.lock().unwrap() = Some(inbox.clone());
        self.inner.start(Inbox::new(identity, inbox)).await
    }

    fn send(&self, to: NodeId, message: &Outgoing) -> Result<(), SendError> {
        let is_own_runtime = || tokio::runtime::Handle::current().metrics().num_workers() > 1;
        let result = match self.fault {
            Fault::OverstatesItsLimit if message.len() > 2 << 20 => Err(SendError::TooLarge),
            Fault::NeedsItsOwnRuntime if !is_own_runtime() => Ok(()),
            Fault::AcceptsUnknownPeers if to == NodeId(99) => Ok(()),
            Fault::SharesOneQueue if to == NodeId(3) && self.refused.load(Ordering::SeqCst) > 0 => {
                Err(SendError::Full)
            }
            _ => self.inner.send(to, message),
        };
        if result == Err(SendError::Full) {
            self.refused.fetch_add(1, Ordering::SeqCst);
            match self.fault {
                Fault::HidesRefusals if self.refused.load(Ordering::SeqCst) == 3 => return Ok(()),
                Fault::NeverFull => return Ok(()),
                Fault::WaitsWhenFull => loop {
                    std::thread::sleep(Duration::from_millis(5));
                    match self.inner.send(to, message) {
                        Err(SendError::Full) => {}
                        other => return other,
                    }
                },
                _ => {}
            }
        }
        result
    }

    fn send_all(&self, frames: &[(NodeId, Outgoing)]) -> Vec<(usize, SendError)> {
        let mut frames = frames.to_vec();
        match self.fault {
            Fault::TruncatesBatches => _ = frames.pop(),
            Fault::ReversesBatches => frames.reverse(),
            _ => {}
        }
        let refused = self.inner.send_all(&frames);
        if self.fault == Fault::HidesBatchRefusals {
            return Vec::new();
        }
        refused
    }

    fn set_peers(&self, peers: &[Peer]) {
        let mut known = self.peers.lock().unwrap();
        if self.fault == Fault::KeepsFormerPeers {
            known.extend_from_slice(peers);
        } else if self.fault == Fault::IgnoresNewAddresses {
            let has_moved = |peer: &Peer| known.iter().any(|old| old.node == peer.node && old != peer);
            *known = peers.iter().filter(|peer| !has_moved(peer)).cloned().collect();
        } else {
            *known = peers.to_vec();
        }
        self.inner.set_peers(&known);
    }

    async fn close(&self) {
        self.inner.close().await;
        let inbox = self.inbox.lock().unwrap().clone();
        if let Some(inbox) = inbox
            && self.fault == Fault::DeliversAfterClose
        {
            tokio::spawn(async move { inbox.inner.deliver(Incoming::Frames(late())).await });
        }
    }
}

/// A frame in the suite's format.
fn late() -> Frames {
    let message = paxos::core::Message::Forward {
        ballot: paxos::Ballot::ZERO,
        incarnation: paxos::Incarnation(1),
        first: 0,
        commands: Vec::new(),
    };
    let envelope = paxos::wire::Envelope {
        cluster: paxos::ClusterId(1),
        from: NodeId(1),
        storage: paxos::StorageId(1),
        group: paxos::GroupId(1),
        message,
    };
    Outgoing::encode(&envelope).unwrap().to_frames()
}

/// Runs the suite on a transport with a fault and returns the scenario that noticed it.
async fn noticed_by(fault: Fault) -> &'static str {
    let network = Network::new();
    // Only the scenarios that stop the receiver can fill this, however slowly it reads.
    network.set_queue_bytes(6 << 20);
    let count = AtomicUsize::new(0);
    let new_address = || {
        if fault == Fault::IgnoresNewAddresses {
            count.fetch_add(1, Ordering::Relaxed).to_string()
        } else {
            String::new()
        }
    };
    let violation = conformance(|node, before| {
        (Faulty::new(network.transport(node), fault), before.map_or_else(new_address, String::from))
    })
    .await
    .expect_err(&format!("{fault:?} was not detected"));
    println!("{fault:?}: {violation}");
    violation.scenario
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn planted_faults_are_detected() {
    let whole = "frames_arrive_whole_and_in_order";
    let full = "a_peer_that_reads_nothing_fills_its_queue_and_nothing_waits";
    let batch = "bursts_arrive_among_single_frames_in_order";
    let expected = [
        (Fault::TruncatesBatches, batch),
        (Fault::ReversesBatches, batch),
        (Fault::HidesBatchRefusals, "of_a_burst_only_what_has_no_room_is_refused"),
        (Fault::SwapsFrames, whole),
        (Fault::LosesFrames, whole),
        (Fault::RepeatsFrames, whole),
        (Fault::HidesConnections, whole),
        (Fault::HidesRefusals, "what_was_accepted_arrives_when_the_peer_reads_again"),
        (Fault::WaitsWhenFull, full),
        (Fault::NeverFull, full),
        (Fault::DelaysControl, "control_overtakes_bulk"),
        (Fault::HidesDisconnections, "a_peer_that_closes_is_disconnected_and_one_that_returns_is_connected"),
        (Fault::KeepsFormerPeers, "peers_come_and_go"),
        (Fault::OverstatesItsLimit, "a_frame_within_the_stated_limit_is_carried"),
        (Fault::NeedsItsOwnRuntime, "another_runtime_may_send"),
        (Fault::RepeatsDisconnections, "a_disconnection_follows_a_connection"),
        (Fault::AcceptsUnknownPeers, "sends_to_nobody_are_refused"),
        (Fault::SharesOneQueue, "a_stuck_peer_does_not_disturb_the_others"),
        (Fault::IgnoresNewAddresses, "a_peer_may_move_to_another_address"),
        (Fault::AcceptsSecondStart, "misuse_is_an_error"),
    ];
    let running = expected.map(|(fault, scenario)| (fault, scenario, tokio::spawn(noticed_by(fault))));
    for (fault, scenario, noticed) in running {
        assert_eq!(noticed.await.unwrap(), scenario, "{fault:?}");
    }
}

/// On one thread, the late frame is delivered exactly when the scenario first waits after `close`.
#[tokio::test]
#[ignore = "slow"]
async fn a_delivery_after_close_is_detected() {
    assert_eq!(noticed_by(Fault::DeliversAfterClose).await, "close_stops_deliveries");
}
