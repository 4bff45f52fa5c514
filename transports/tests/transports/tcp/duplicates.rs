//! Duplicate nodes: members accept only the process at the node's address in the membership.

use super::*;

impl Node {
    /// Gives the node the addresses of all members, including its own.
    fn joins(&self, members: &[(u64, &str)]) {
        let peer = |(node, address): &(u64, &str)| Peer { node: NodeId(*node), address: (*address).into() };
        self.tcp.set_peers(&members.iter().map(peer).collect::<Vec<Peer>>());
    }

    /// The nodes that this node reports as duplicated.
    fn doubles(&self) -> Vec<u64> {
        self.tcp.doubles().iter().map(|duplicate| duplicate.node.0).collect()
    }

    async fn reports_a_duplicate_of(&self, node: u64) {
        let noticed = async {
            while self.doubles() != [node] {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        timeout(TIMEOUT, noticed).await.expect("the duplicate is detected");
    }
}

async fn start(id: u64, listen: &str) -> Node {
    Node::start(id, CLUSTER, |config| config.listen = listen.into()).await
}

#[tokio::test]
async fn a_copy_is_refused_and_stops_sending_while_the_original_continues() {
    let (mut one, mut two) = two_nodes(|_| {}).await;
    let copy = start(2, "127.0.0.1:0").await;
    let first = one.address();
    let second = two.address();
    copy.joins(&[(1, &first), (2, &second)]);
    copy.reports_a_duplicate_of(2).await;
    assert_eq!(copy.tcp.send(NodeId(1), &frame(2, CLUSTER, 1, 1)), Err(SendError::UnknownPeer));
    assert!(copy.events.is_empty(), "the copy was never accepted");
    one.reports_a_duplicate_of(2).await;
    two.reports_a_duplicate_of(2).await;
    let is_here = |node: &Node| node.tcp.doubles()[0].is_here;
    assert_eq!([&one, &two, &copy].map(is_here), [false, false, true]);
    undisturbed(&mut one, &mut two).await;
}

#[tokio::test]
async fn a_copy_that_does_not_know_its_own_address_is_refused_by_the_members() {
    let (mut one, mut two) = two_nodes(|_| {}).await;
    let copy = start(2, "127.0.0.1:0").await;
    copy.knows(1, one.address());
    one.reports_a_duplicate_of(2).await;
    let duplicate = &one.tcp.doubles()[0];
    assert_eq!(duplicate.original, two.address());
    assert!(copy.events.is_empty());
    undisturbed(&mut one, &mut two).await;
}

#[tokio::test]
async fn a_node_with_the_same_id_and_another_disk_is_refused_but_not_called_a_copy() {
    let (mut one, mut two) = two_nodes(|_| {}).await;
    let identity = Identity { storage: StorageId(7), ..identity(2, CLUSTER) };
    let other = Node::start_as(identity, Security::default(), |_| {}).await;
    other.joins(&[(1, &one.address()), (2, &two.address())]);
    one.has_refused_at_least(2).await;
    assert!([&one, &two, &other].iter().all(|node| node.doubles().is_empty()) && other.events.is_empty());
    undisturbed(&mut one, &mut two).await;
}

#[tokio::test]
async fn a_copy_cannot_replace_a_node_that_is_down() {
    let mut one = start(1, "127.0.0.1:0").await;
    let original = start(2, &format!("127.0.0.1:{}", paxos_testkit::free_ports(1)[0])).await;
    let first = one.address();
    let second = original.address();
    let members = [(1, first.as_str()), (2, second.as_str())];
    one.joins(&members);
    assert_eq!(one.next().await, Incoming::Connected(NodeId(2)));
    original.tcp.close().await;
    assert_eq!(one.next().await, Incoming::Disconnected(NodeId(2)));

    let copy = start(2, "127.0.0.1:0").await;
    copy.joins(&members);
    one.has_refused_at_least(1).await;
    assert!(one.events.is_empty() && copy.events.is_empty());

    let original = start(2, &second).await;
    original.joins(&members);
    assert_eq!(one.next().await, Incoming::Connected(NodeId(2)));
    copy.reports_a_duplicate_of(2).await;
    assert!(one.events.is_empty() && copy.events.is_empty());
}

#[tokio::test]
async fn a_node_that_has_moved_is_accepted_by_a_peer_with_its_old_address() {
    let mut one = start(1, "127.0.0.1:0").await;
    let nobody = free_address().await;
    let moved = start(2, "127.0.0.1:0").await;
    one.knows(2, nobody);
    let first = one.address();
    let second = moved.address();
    moved.joins(&[(1, &first), (2, &second)]);
    let news = frame(2, CLUSTER, 1, 1);
    let sent = async {
        while moved.tcp.send(NodeId(1), &news).is_err() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(TIMEOUT, sent).await.unwrap();
    assert_eq!(one.next().await, Incoming::Frames(news.to_frames()));
}

/// An address without a listener.
async fn free_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap().to_string()
}

#[tokio::test]
async fn run_ids_show_whether_two_addresses_lead_to_one_process() {
    let one = start(1, "127.0.0.1:0").await;
    let other = start(1, "127.0.0.1:0").await;
    let run = async |address: String| tcp::who_is_at(&address, TIMEOUT).await.unwrap().run;
    let port = one.tcp.local_addr().port();
    let found = run(one.address()).await;
    assert_eq!(run(format!("localhost:{port}")).await, found);
    assert_ne!(run(other.address()).await, found);
}
