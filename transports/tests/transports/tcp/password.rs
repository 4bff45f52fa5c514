//! The proof of the password between nodes.

use std::io::ErrorKind;

use paxos_transports::internal::{Key, Keyed as _, Keyring, PeerPassword};

use super::*;

async fn with_keyring(id: u64, keyring: &Keyring) -> Node {
    Node::start_with(id, CLUSTER, Security::default().with_keyring(keyring.clone()), |_| ()).await
}

async fn link(one: &mut Node, two: &mut Node) {
    one.knows(two.id.0, two.address());
    two.knows(one.id.0, one.address());
    assert_eq!(one.next().await, Incoming::Connected(two.id));
    assert_eq!(two.next().await, Incoming::Connected(one.id));
    undisturbed(one, two).await;
}

async fn until_refused(keyring: &Keyring, node: u64) {
    let refused = async {
        while keyring.peer(NodeId(node)) != Some(PeerPassword::Unknown) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(TIMEOUT, refused).await.expect("the node is refused");
}

#[tokio::test]
async fn nodes_with_the_same_password_connect() {
    let keyring = Keyring::of("secret");
    link(&mut with_keyring(1, &keyring).await, &mut with_keyring(2, &keyring).await).await;
    assert_eq!(keyring.peer(NodeId(2)), Some(PeerPassword::Same));
}

#[tokio::test]
async fn a_process_without_the_password_neither_sends_nor_receives_at_a_members_address() {
    for theirs in [Keyring::default(), Keyring::of("guess")] {
        let own = Keyring::of("secret");
        let member = with_keyring(1, &own).await;
        let stranger = with_keyring(2, &theirs).await;
        member.knows(2, stranger.address());
        stranger.knows(1, member.address());
        tokio::join!(until_refused(&own, 2), until_refused(&theirs, 1));
        assert_eq!(member.tcp.send(NodeId(2), &frame(1, CLUSTER, 1, 10)), Err(SendError::NotConnected));
        assert_eq!(stranger.tcp.send(NodeId(1), &frame(2, CLUSTER, 1, 10)), Err(SendError::NotConnected));
        assert!(member.events.is_empty() && stranger.events.is_empty());
    }
}

#[tokio::test]
async fn a_caller_that_omits_the_proof_is_refused() {
    let member = with_keyring(1, &Keyring::of("secret")).await;
    let mut socket = TcpStream::connect(member.address()).await.unwrap();
    socket.write_all(&[&hello(wire::VERSION, 0, CLUSTER, 2, 1), RUN].concat()).await.unwrap();
    let mut reply = Vec::new();
    socket.read_to_end(&mut reply).await.unwrap();
    let verdict = String::from_utf8_lossy(&reply[32..]);
    assert!(verdict.starts_with("PxNo") && verdict.contains("the caller proves none"), "{verdict}");
}

#[tokio::test]
async fn retiring_a_key_closes_the_connections_that_rest_on_it() {
    for earlier in [Key::NONE, Key::from_password("old")] {
        let changing = Keyring::new(Key::from_password("new"), [earlier]);
        let mut changed = with_keyring(1, &changing).await;
        let mut unchanged = with_keyring(2, &Keyring::new(earlier, [])).await;
        link(&mut changed, &mut unchanged).await;
        assert_eq!(changing.peer(NodeId(2)), Some(PeerPassword::Earlier));

        changing.retire(earlier);
        assert_eq!(changed.next().await, Incoming::Disconnected(NodeId(2)));
        assert_eq!(unchanged.next().await, Incoming::Disconnected(NodeId(1)));
        until_refused(&changing, 2).await;
    }
}

#[tokio::test]
async fn a_caller_with_a_password_believes_only_an_introduction_that_proves_it() {
    let asker = Security::default().with_password("secret");
    for (keyring, is_believed) in
        [(Keyring::of("secret"), true), (Keyring::of("guess"), false), (Keyring::default(), false)]
    {
        let node = with_keyring(1, &keyring).await;
        let answer = asker.introduction(&node.address(), TIMEOUT).await;
        let expected = if is_believed { Ok(NodeId(1)) } else { Err(ErrorKind::PermissionDenied) };
        assert_eq!(answer.map(|it| it.node).map_err(|error| error.kind()), expected);
        assert_eq!(tcp::introduction(&node.address(), TIMEOUT).await.unwrap().node, NodeId(1));
    }
}
