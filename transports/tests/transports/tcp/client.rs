//! The remote client against real nodes on real sockets.

use std::{collections::BTreeMap, time::Duration};

use paxos::{
    Change, ClusterId, Group, GroupId, Member, Membership, Node, NodeId, ProposeError, Read, ReadError,
    sessions::{SessionError, Sessions},
    storage::Owner,
    typed::{Typed, TypedStateMachine, decode_reply, encode_command, encode_query},
};
use paxos_backends::Memory;
use paxos_transports::{
    client::{Client, ClientConfig, Server, ServerConfig},
    tcp::{Security, Tcp, TcpConfig},
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::Builder,
    task::{JoinError, JoinSet},
    time::{sleep, timeout},
};

const CLUSTER: ClusterId = ClusterId(7);
const GROUP: GroupId = GroupId(1);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Counts commands. Each command or query is a number: how many bytes of padding its response must have.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

type Padded = (u64, String);

impl TypedStateMachine for Counter {
    type Command = usize;
    type Reply = Padded;
    type Query = usize;
    type Answer = Padded;

    fn apply(&mut self, padding: usize) -> Padded {
        self.0 += 1;
        self.query(padding)
    }

    fn query(&self, padding: usize) -> Padded {
        (self.0, "x".repeat(padding))
    }
}

/// Dropping it stops the node as a crash would.
struct Replica {
    _node: Node,
    group: Group,
    server: Server,
    address: String,
}

fn bind(security: Security) -> Tcp {
    Tcp::bind_with(TcpConfig::new("127.0.0.1:0"), security).unwrap()
}

impl Replica {
    /// Joins the group if `members` is `None`.
    async fn start(id: NodeId, tcp: Tcp, config: ServerConfig, members: Option<Membership>) -> Self {
        let address = tcp.local_addr().to_string();
        let server = tcp.accept_clients(config).unwrap();
        let storage = Memory::volatile(Owner { cluster: CLUSTER, node: id });
        let node = Node::builder(storage, tcp).spawn().await.unwrap();
        let machine = Sessions::new(Typed::new(Counter::default()));
        let group = match members {
            Some(members) => node.add_group(GROUP, members, machine).await.unwrap(),
            None => node.join_group(GROUP, machine).await.unwrap(),
        };
        server.serve::<usize>(group.clone());
        Self { _node: node, group, server, address }
    }

    async fn alone(security: Security, config: ServerConfig) -> Self {
        let tcp = bind(security);
        let members = Membership::new([Member::voter(NodeId(1), tcp.local_addr().to_string())]);
        Self::start(NodeId(1), tcp, config, Some(members)).await
    }

    /// Retries until the membership satisfies `is_done`.
    async fn change(&self, change: Change, is_done: impl Fn(&Membership) -> bool) {
        let retry = async {
            loop {
                let membership = self.group.membership().borrow().clone();
                if is_done(&membership) {
                    return;
                }
                let _ = self.group.change_membership(membership.version, vec![change.clone()], false).await;
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, retry).await.unwrap();
    }
}

async fn three_replicas(security: Security, config: ServerConfig) -> BTreeMap<NodeId, Replica> {
    let transports = [1, 2, 3].map(|id| (NodeId(id), bind(security.clone())));
    let members =
        Membership::new(transports.iter().map(|(id, tcp)| Member::voter(*id, tcp.local_addr().to_string())));
    let mut replicas = BTreeMap::new();
    for (id, tcp) in transports {
        replicas.insert(id, Replica::start(id, tcp, config.clone(), Some(members.clone())).await);
    }
    replicas
}

fn seeded(address: &str) -> ClientConfig {
    let mut config = ClientConfig::new(CLUSTER, GROUP, [address]);
    config.options.deadline = TIMEOUT;
    config
}

async fn connect(address: &str) -> Client {
    Client::connect(seeded(address)).await.unwrap()
}

async fn call(client: &Client, padding: usize) -> Result<Padded, SessionError> {
    let reply = client.call(encode_command(&padding).unwrap()).await?;
    Ok(decode_reply(&reply).unwrap())
}

async fn query(client: &Client, padding: usize) -> Result<Padded, ReadError> {
    let answer = client.query(Read::Linearizable, encode_query(&padding).unwrap()).await?;
    Ok(decode_reply(&answer).unwrap())
}

async fn count(client: &Client) -> u64 {
    query(client, 0).await.unwrap().0
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, wait).await.unwrap();
}

/// Asserts that connecting fails with `expected`. Retries with longer deadlines, because on a busy machine
/// the deadline may pass before the node responds.
async fn assert_refused(mut config: ClientConfig, expected: &str) {
    let mut error = String::new();
    for millis in [100, 1_000, 10_000] {
        config.options.deadline = Duration::from_millis(millis);
        error = Client::connect(config.clone()).await.unwrap_err().to_string();
        if error.contains(expected) {
            return;
        }
    }
    panic!("expected {expected:?} in {error:?}");
}

async fn assert_exactly_once_across_failover(mut replicas: BTreeMap<NodeId, Replica>, config: ClientConfig) {
    let client = Client::connect(config).await.unwrap();
    let leader = || client.connected_to().filter(|node| replicas[node].group.is_leader());
    until(|| leader().is_some()).await;
    let leader = client.connected_to().unwrap_or(NodeId(1));
    let mut writers = JoinSet::new();
    for _ in 0..16 {
        let client = client.clone();
        writers.spawn(async move {
            let mut counts = Vec::new();
            for _ in 0..50 {
                counts.push(call(&client, 0).await.unwrap().0);
                assert!(count(&client).await >= counts[counts.len() - 1]);
            }
            counts
        });
    }
    while count(&client).await < 100 {}
    drop(replicas.remove(&leader));

    let mut counts = writers.join_all().await.concat();
    counts.sort_unstable();
    assert_eq!(counts, (1..=800).collect::<Vec<_>>());
    assert_eq!(count(&client).await, 800);
    until(|| client.connected_to().is_some_and(|node| node != leader)).await;
}

#[tokio::test]
async fn commands_take_effect_exactly_once_when_the_leader_crashes() {
    let replicas = three_replicas(Security::default(), ServerConfig::default()).await;
    let config = seeded(&replicas[&NodeId(3)].address);
    assert_exactly_once_across_failover(replicas, config).await;
}

#[tokio::test]
async fn an_idle_client_follows_the_replacement_of_every_member() {
    let mut replicas = three_replicas(Security::default(), ServerConfig::default()).await;
    let client = connect(&replicas[&NodeId(1)].address).await;
    assert_eq!(call(&client, 0).await.unwrap().0, 1);
    for (old, new) in [(1, 4), (2, 5), (3, 6)].map(|(old, new)| (NodeId(old), NodeId(new))) {
        let joiner = Replica::start(new, bind(Security::default()), ServerConfig::default(), None).await;
        let add = Change::AddLearner { node: new, address: joiner.address.clone() };
        replicas[&old].change(add, |members| members.member(new).is_some()).await;
        replicas[&old].group.promote(new, TIMEOUT).await.unwrap();
        joiner.change(Change::Remove { node: old }, |members| members.removed.contains(&old)).await;
        replicas.insert(new, joiner);
        replicas.remove(&old);
    }
    assert_eq!(call(&client, 0).await.unwrap().0, 2);
    until(|| client.members().iter().map(|peer| peer.node.0).eq([4, 5, 6])).await;
}

#[tokio::test]
async fn a_seed_that_never_responds_is_skipped() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let replica = Replica::alone(Security::default(), ServerConfig::default()).await;
    let seeds = [silent.local_addr().unwrap().to_string(), replica.address.clone()];
    let client = Client::connect(ClientConfig::new(CLUSTER, GROUP, seeds)).await.unwrap();
    assert_eq!(call(&client, 0).await.unwrap().0, 1);
}

#[tokio::test]
async fn a_refused_client_gets_the_reason() {
    let peers_only = bind(Security::default());
    let address = peers_only.local_addr().to_string();
    let storage = Memory::volatile(Owner { cluster: CLUSTER, node: NodeId(1) });
    let _node = Node::builder(storage, peers_only).spawn().await.unwrap();
    assert_refused(seeded(&address), "does not accept clients").await;

    let mut config = ServerConfig::default();
    config.max_connections = 1;
    let replica = Replica::alone(Security::default(), config).await;
    let address = &replica.address;
    assert_refused(ClientConfig::new(ClusterId(8), GROUP, [address]), "the client wants cluster").await;
    assert_refused(ClientConfig::new(CLUSTER, GroupId(2), [address]), "group 2 is not served").await;
    let first = connect(address).await;
    assert_refused(seeded(address), "max_connections is 1").await;
    drop(first);
    until(|| replica.server.connections() == 0).await;
    assert_eq!(count(&connect(address).await).await, 0);
}

#[tokio::test]
async fn a_command_of_the_wrong_type_is_rejected_and_does_not_halt_the_group() {
    let replica = Replica::alone(Security::default(), ServerConfig::default()).await;
    let client = connect(&replica.address).await;
    let error = client.call(encode_command(&String::from("text")).unwrap()).await.unwrap_err();
    assert!(matches!(error, SessionError::NotExecuted(ProposeError::Invalid(_))), "{error}");
    let answer = client.query(Read::Linearizable, encode_query(&"text").unwrap()).await;
    assert!(!answer.is_ok_and(|answer| decode_reply::<Padded>(&answer).is_ok()));
    assert_eq!(call(&client, 0).await.unwrap().0, 1);
}

#[tokio::test]
async fn oversized_requests_and_responses_fail_alone_and_excess_requests_wait() {
    let mut config = ServerConfig::default();
    (config.max_request_bytes, config.max_response_bytes, config.max_requests_in_flight) = (100, 500_000, 2);
    let replica = Replica::alone(Security::default(), config).await;
    let client = connect(&replica.address).await;

    let error = client.call(vec![0; 101]).await.unwrap_err();
    assert!(matches!(error, SessionError::NotExecuted(ProposeError::TooLarge { max: 100, .. })), "{error}");
    let error = client.query(Read::Linearizable, vec![0; 101]).await.unwrap_err();
    assert_eq!(error, ReadError::TooLarge { bytes: 101, max: 100 });
    let error = query(&client, 500_001).await.unwrap_err();
    assert!(matches!(error, ReadError::TooLarge { max: 500_000, .. }), "{error}");
    assert_eq!(call(&client, 500_001).await, Err(SessionError::ReplyDropped));
    assert_eq!(call(&client, 400_000).await, Ok((2, "x".repeat(400_000))));

    let mut calls = JoinSet::new();
    for _ in 0..100 {
        let client = client.clone();
        calls.spawn(async move { call(&client, 0).await.unwrap() });
    }
    calls.join_all().await;
    assert_eq!(count(&client).await, 102);
}

#[tokio::test]
async fn each_query_of_a_batch_has_its_own_answer_or_error() {
    for max_requests_in_flight in [1, 7, 256] {
        let mut config = ServerConfig::default();
        config.max_response_bytes = 100_000;
        config.max_requests_in_flight = max_requests_in_flight;
        let replica = Replica::alone(Security::default(), config).await;
        let client = connect(&replica.address).await;
        let mut queries = JoinSet::new();
        for index in 0..600 {
            let client = client.clone();
            let padding = [index, index, 20_000 + index, 50_000, 100_001][index % 5];
            let asked = queries.spawn(async move {
                match query(&client, padding).await {
                    Ok((_, answer)) => assert_eq!(answer.len(), padding),
                    Err(error) => assert!(matches!(error, ReadError::TooLarge { .. }) && padding > 100_000),
                }
            });
            if index % 7 == 0 {
                tokio::task::yield_now().await;
                asked.abort();
            }
        }
        while let Some(ended) = queries.join_next().await {
            assert!(ended.as_ref().err().is_none_or(JoinError::is_cancelled), "{ended:?}");
        }
        assert_eq!(call(&client, 0).await.unwrap().0, 1);
    }
}

#[test]
fn a_query_fails_once_the_runtime_of_its_client_has_ended() {
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let client = runtime().block_on(async {
        let replica = Replica::alone(Security::default(), ServerConfig::default()).await;
        connect(&replica.address).await
    });
    runtime().block_on(async {
        tokio::time::pause();
        timeout(2 * TIMEOUT, query(&client, 0)).await.unwrap().unwrap_err();
    });
}

#[tokio::test]
async fn a_client_connection_that_carries_anything_but_requests_is_closed() {
    let replica = Replica::alone(Security::default(), ServerConfig::default()).await;
    let hello = b"\x11\0\0\0\xa2\x67cluster\x07\x65group\x01";
    let no_queries = b"\x17\0\0\0\xa1\x67Queries\xa2\x62id\0\x67queries\x40";
    let truncated_query = b"\x1b\0\0\0\xa1\x67Queries\xa2\x62id\0\x67queries\x44\xff\xff\xff\xff";
    for garbage in [&b"PxHi"[..], b"\x03\0\0\0abc", b"\xff\xff\xff\xff", no_queries, truncated_query] {
        let mut socket = TcpStream::connect(&replica.address).await.unwrap();
        socket.write_all(&[&b"\xC1PxC\x01\0"[..], hello].concat()).await.unwrap();
        until(|| replica.server.connections() == 1).await;
        socket.write_all(garbage).await.unwrap();
        // Well below the timeout for a silent client, which would also close the connection.
        timeout(Duration::from_secs(8), socket.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
        until(|| replica.server.connections() == 0).await;
    }
    assert_eq!(count(&connect(&replica.address).await).await, 0);
}

#[cfg(feature = "tls")]
mod tls {
    use std::fs;

    use paxos_transports::tls::{CredentialFiles, Credentials};
    use rcgen::{CertificateParams, KeyPair};

    use super::*;
    use crate::tcp::{
        tls::{Authority, authority},
        tls_ca_file::revocation_list,
    };

    fn credentials(name: &str, issuer: &Authority, trusted: &[&Authority]) -> Credentials {
        with_ca_file(name, issuer, trusted.iter().map(|ca| ca.pem()).collect())
    }

    /// The name is also the serial number.
    fn with_ca_file(name: &str, issuer: &Authority, ca_file: String) -> Credentials {
        let directory = tempfile::tempdir().unwrap();
        let [certificate, key, authorities] = ["cert", "key", "ca"].map(|file| directory.path().join(file));
        let pair = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.serial_number = Some(name.as_bytes().to_vec().into());
        let signed = params.signed_by(&pair, issuer).unwrap();
        fs::write(&certificate, signed.pem()).unwrap();
        fs::write(&key, pair.serialize_pem()).unwrap();
        fs::write(&authorities, ca_file).unwrap();
        let files = CredentialFiles { certificate: Some((certificate, key)), authorities: Some(authorities) };
        Credentials::load(files).unwrap()
    }

    fn server(credentials: Credentials) -> ServerConfig {
        ServerConfig::default().with_tls(credentials).unwrap()
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn failover_works_over_tls_and_clients_without_a_trusted_certificate_are_refused() {
        let nodes = authority();
        let clients = authority();
        let security = Security::tls(credentials("127.0.0.1", &nodes, &[&nodes]), None, true).unwrap();
        let replicas = three_replicas(security, server(credentials("127.0.0.1", &nodes, &[&clients]))).await;
        let plaintext = seeded(&replicas[&NodeId(1)].address);
        let config = |issuer, trusted| {
            plaintext.clone().with_tls(credentials("client", issuer, &[trusted]), None).unwrap()
        };
        assert_refused(plaintext.clone(), "requires TLS").await;
        assert_refused(config(&clients, &clients), "certificate").await;
        assert_refused(config(&nodes, &nodes), "127.0.0.1").await;
        assert_exactly_once_across_failover(replicas, config(&clients, &nodes)).await;
    }

    #[tokio::test]
    async fn a_client_certificate_is_not_accepted_from_a_peer() {
        let nodes = authority();
        let clients = authority();
        // Two setups: nodes and clients share a CA and only node certificates have the required name, or
        // clients have their own CA, which the CA file for peers also lists.
        for (issuer, name, expected) in
            [(&nodes, Some("127.0.0.1".to_owned()), "is not for"), (&clients, None, "client certificate")]
        {
            let node = credentials("127.0.0.1", &nodes, &[&nodes, issuer]);
            let security = Security::tls(node, name.clone(), true).unwrap();
            let config = server(credentials("127.0.0.1", &nodes, &[issuer]));
            let replica = Replica::alone(security.clone(), config).await;
            let client = credentials("client", issuer, &[&nodes]);
            let config = seeded(&replica.address).with_tls(client.clone(), name.clone()).unwrap();
            assert_eq!(count(&Client::connect(config).await.unwrap()).await, 0);

            let as_peer = Security::tls(client, name, true).unwrap();
            let error = as_peer.introduction(&replica.address, TIMEOUT).await.unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
            security.introduction(&replica.address, TIMEOUT).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_revoked_client_certificate_is_not_accepted_from_a_peer() {
        let nodes = authority();
        let clients = authority();
        let security =
            Security::tls(credentials("127.0.0.1", &nodes, &[&nodes, &clients]), None, true).unwrap();
        let list = revocation_list(vec![b"client".to_vec().into()]).signed_by(&clients).unwrap();
        let config = server(with_ca_file("127.0.0.1", &nodes, clients.pem() + &list.pem().unwrap()));
        let replica = Replica::alone(security, config).await;
        let as_peer = Security::tls(credentials("client", &clients, &[&nodes]), None, true).unwrap();
        let error = as_peer.introduction(&replica.address, TIMEOUT).await.unwrap_err();
        assert!(error.to_string().contains("client certificate"), "{error}");
    }

    #[test]
    fn unsafe_server_settings_are_rejected() {
        let ca = authority();
        let node = credentials("127.0.0.1", &ca, &[&ca]);
        let peers = |is_required| Security::tls(node.clone(), None, is_required).unwrap();
        let mut no_requests = ServerConfig::default();
        no_requests.max_requests_in_flight = 0;
        for (security, config, expected) in [
            (peers(true), ServerConfig::default(), "clients would be accepted without it"),
            (peers(false), server(node.clone()), "could connect as a peer"),
            (Security::default(), server(node.clone()), "could connect as a peer"),
            (peers(true), server(node.clone()), "share a CA"),
            (Security::default(), no_requests, "max_requests_in_flight is 0"),
        ] {
            let error = bind(security).accept_clients(config).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}

#[tokio::test]
async fn a_client_and_a_node_talk_only_if_they_have_the_same_password() {
    for (of_node, of_client, refusal) in [
        (Some("secret"), Some("secret"), None),
        (Some("secret"), None, Some("this node has a password")),
        (Some("secret"), Some("guess"), Some("it has another password")),
        (None, Some("secret"), Some("it has another password")),
    ] {
        let security = of_node.map_or_else(Security::default, |it| Security::default().with_password(it));
        let node = Replica::alone(security, ServerConfig::default()).await;
        let mut config = of_client.into_iter().fold(seeded(&node.address), ClientConfig::with_password);
        let Some(refusal) = refusal else {
            assert_eq!(count(&Client::connect(config).await.unwrap()).await, 0);
            continue;
        };
        // A slow machine may not get the refusal within the first deadlines.
        config.options.deadline = Duration::from_millis(100);
        while !Client::connect(config.clone()).await.unwrap_err().to_string().contains(refusal) {
            config.options.deadline *= 2;
            assert!(config.options.deadline < TIMEOUT, "the client never reports: {refusal}");
        }
        assert_eq!(node.server.connections(), 0);
    }
}
