//! TLS between nodes: certificate checks, reloading, and migration of a running cluster.

use std::{fs, path::Path};

use paxos_transports::{
    internal::Renewal as _,
    tcp::Security,
    tls::{Callers, CredentialFiles, Credentials},
};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, KeyPair, date_time_ymd,
};

use super::*;

pub(crate) type Authority = CertifiedIssuer<'static, KeyPair>;

/// A P-256 key. With rcgen's default, P-384, an unoptimized handshake takes several times as long.
pub(super) fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()
}

pub(crate) fn authority() -> Authority {
    static NUMBER: Mutex<u64> = Mutex::new(0);
    let mut params = CertificateParams::new(Vec::<String>::new()).unwrap();
    let mut number = NUMBER.lock().unwrap();
    *number += 1;
    params.distinguished_name.push(DnType::CommonName, format!("authority {number}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, new_key()).unwrap()
}

/// Writes a certificate for `names`, its key and its CA.
fn write(to: &Path, authority: &Authority, names: &[&str], change: impl FnOnce(&mut CertificateParams)) {
    let mut params =
        CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap();
    change(&mut params);
    let key = new_key();
    let certificate = params.signed_by(&key, authority).unwrap();
    fs::write(to.join("certificate"), certificate.pem()).unwrap();
    fs::write(to.join("key"), key.serialize_pem()).unwrap();
    fs::write(to.join("authority"), authority.pem()).unwrap();
}

fn files(at: &Path) -> CredentialFiles {
    CredentialFiles {
        certificate: Some((at.join("certificate"), at.join("key"))),
        authorities: Some(at.join("authority")),
    }
}

/// A certificate for these names.
fn credentials(authority: &Authority, names: &[&str]) -> Credentials {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), authority, names, |_| {});
    Credentials::load(files(directory.path())).unwrap()
}

fn required(authority: &Authority) -> Security {
    Security::tls(credentials(authority, &["127.0.0.1"]), None, true).unwrap()
}

async fn start(id: u64, security: &Security) -> Node {
    Node::start_with(id, CLUSTER, security.clone(), |_| {}).await
}

/// Two nodes that know each other, connected in both directions.
async fn connected(one: &mut Node, two: &mut Node) {
    one.knows(two.id.0, two.address());
    two.knows(one.id.0, one.address());
    assert_eq!(one.next().await, Incoming::Connected(two.id));
    assert_eq!(two.next().await, Incoming::Connected(one.id));
}

#[tokio::test]
async fn frames_of_any_size_pass_without_plaintext_connections() {
    let authority = authority();
    let [first, second] = [required(&authority), required(&authority)];
    let mut one = start(1, &first).await;
    let mut two = start(2, &second).await;
    connected(&mut one, &mut two).await;
    for (number, bytes) in [0, 1, 16 << 10, 100_000, 5 << 20, 7].into_iter().enumerate() {
        let sent = frame(1, CLUSTER, number as u64, bytes);
        one.tcp.send(NodeId(2), &sent).unwrap();
        assert_eq!(two.next().await, Incoming::Frames(sent.to_frames()));
    }
    assert_eq!([first, second].map(|security| security.plaintext_connections()), [0, 0]);
}

#[tokio::test]
async fn untrusted_callers_get_no_introduction_when_tls_is_required() {
    let ours = authority();
    let others = authority();
    let security = required(&ours);
    let two = start(2, &security).await;

    let refused = tcp::introduction(&two.address(), TIMEOUT).await.unwrap_err();
    assert!(refused.to_string().contains("does not speak TLS, which this node requires"), "{refused}");
    let untrusted = required(&others).introduction(&two.address(), TIMEOUT).await.unwrap_err();
    assert!(untrusted.to_string().contains("not signed by a trusted CA"), "{untrusted}");
    // This caller trusts our CA, but its certificate is from another.
    let mixed = tempfile::tempdir().unwrap();
    write(mixed.path(), &others, &["127.0.0.1"], |_| {});
    fs::write(mixed.path().join("authority"), ours.pem()).unwrap();
    let mixed = Security::tls(Credentials::load(files(mixed.path())).unwrap(), None, true).unwrap();
    let refused = mixed.introduction(&two.address(), TIMEOUT).await.unwrap_err();
    assert!(refused.to_string().contains("TLS handshake failed"), "{refused}");

    assert!(two.events.is_empty());
    two.has_refused(3).await;
    assert_eq!(security.introduction(&two.address(), TIMEOUT).await.unwrap().node, NodeId(2));
}

#[tokio::test]
async fn a_certificate_without_the_node_name_is_refused() {
    let authority = authority();
    let with_name = |names: &[&str]| {
        Security::tls(credentials(&authority, names), Some("node.example".into()), true).unwrap()
    };
    let two = start(2, &with_name(&["node.example"])).await;
    let client = Security::tls(credentials(&authority, &["client"]), Some("node.example".into()), true);
    let refused = client.unwrap().introduction(&two.address(), TIMEOUT).await.unwrap_err();
    assert!(refused.to_string().contains("is not for 'node.example'"), "{refused}");
    let other = with_name(&["node.example", "other.example"]);
    assert_eq!(other.introduction(&two.address(), TIMEOUT).await.unwrap().node, NodeId(2));
    // A caller that expects the shared name succeeds; one that expects the host name fails.
    let by_host = required(&authority).introduction(&two.address(), TIMEOUT).await.unwrap_err();
    assert!(by_host.to_string().contains("not valid for"), "{by_host}");
}

#[tokio::test]
async fn a_cluster_migrates_to_tls_node_by_node() {
    let authority = authority();
    let preferred = || Security::tls(credentials(&authority, &["127.0.0.1"]), None, false).unwrap();
    let plain = Security::default();
    let mut one = start(1, &plain).await;
    let mut two = start(2, &plain).await;
    connected(&mut one, &mut two).await;
    // Each node dials the other on two lanes, and both ends of these four connections are counted.
    until(|| plain.plaintext_connections() == 8).await;
    drop((one, two));

    let steps = [
        (plain.clone(), preferred(), false),
        (preferred(), preferred(), true),
        (preferred(), required(&authority), true),
        (required(&authority), required(&authority), true),
    ];
    for (first, second, is_encrypted) in steps {
        let mut one = start(1, &first).await;
        let mut two = start(2, &second).await;
        connected(&mut one, &mut two).await;
        let sent = frame(1, CLUSTER, 1, 100);
        one.tcp.send(NodeId(2), &sent).unwrap();
        assert_eq!(two.next().await, Incoming::Frames(sent.to_frames()));
        if is_encrypted {
            assert_eq!(second.plaintext_connections(), 0);
        } else {
            until(|| second.plaintext_connections() == 4).await;
        }
    }
}

#[tokio::test]
async fn a_fallback_to_plaintext_ends_when_tls_works() {
    let ours = authority();
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), &authority(), &["127.0.0.1"], |_| {});
    let repaired = Credentials::load(files(directory.path())).unwrap();
    let [first, second] = [credentials(&ours, &["127.0.0.1"]), repaired.clone()]
        .map(|it| Security::tls(it, None, false).unwrap());
    let mut one = start(1, &first).await;
    let mut two = start(2, &second).await;
    connected(&mut one, &mut two).await;
    until(|| second.plaintext_connections() == 4).await;

    write(directory.path(), &ours, &["127.0.0.1"], |_| {});
    assert!(repaired.reload().unwrap());
    for (node, peer) in [(&mut one, NodeId(2)), (&mut two, NodeId(1))] {
        assert_eq!(node.next().await, Incoming::Disconnected(peer));
        assert_eq!(node.next().await, Incoming::Connected(peer));
    }
    until(|| first.plaintext_connections() + second.plaintext_connections() == 0).await;
    let sent = frame(1, CLUSTER, 1, 100);
    one.tcp.send(NodeId(2), &sent).unwrap();
    assert_eq!(two.next().await, Incoming::Frames(sent.to_frames()));
}

async fn until(is_so: impl Fn() -> bool) {
    let waited = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(TIMEOUT, waited).await.unwrap();
}

#[tokio::test]
async fn credentials_reload_while_in_use_and_invalid_files_are_rejected() {
    let old = authority();
    let new = authority();
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    write(at, &old, &["127.0.0.1"], |params| params.not_after = date_time_ymd(2090, 1, 1));
    let served = Credentials::load(files(at)).unwrap();
    let expiry = served.expiry();
    let two = start(2, &Security::tls(served.clone(), None, true).unwrap()).await;
    let with_old = required(&old);
    let with_new = required(&new);
    let is_let_in = async |security: &Security| security.introduction(&two.address(), TIMEOUT).await.is_ok();
    assert!(is_let_in(&with_old).await && !is_let_in(&with_new).await);
    assert_eq!(served.reload(), Ok(false));

    let key = fs::read(at.join("key")).unwrap();
    write(at, &new, &["127.0.0.1"], |params| params.not_after = date_time_ymd(2091, 1, 1));
    let new_key = fs::read(at.join("key")).unwrap();
    for (content, expected) in
        [(key, "does not match the certificate"), (b"rubbish".to_vec(), "no private key")]
    {
        fs::write(at.join("key"), content).unwrap();
        let refused = served.reload().unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
        assert!(is_let_in(&with_old).await && served.expiry() == expiry);
    }
    fs::write(at.join("key"), new_key).unwrap();
    assert_eq!(served.reload(), Ok(true));
    assert!(!is_let_in(&with_old).await && is_let_in(&with_new).await);
    assert!(served.expiry() > expiry);
}

#[test]
fn a_working_certificate_is_not_replaced_by_one_that_peers_would_reject() {
    type Change = fn(&mut CertificateParams);
    let [trusted, other] = [authority(), authority()];
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    let of_node = || {
        let credentials = Credentials::load(files(at)).unwrap();
        Security::tls(credentials.clone(), Some("node".into()), true).unwrap();
        credentials
    };
    let defects: [(_, Change, _); 7] = [
        (&trusted, |it| it.extended_key_usages = vec![ServerAuth], "excludes clientAuth"),
        (&trusted, |it| it.extended_key_usages = vec![ClientAuth], "excludes serverAuth"),
        (&trusted, |it| it.not_after = date_time_ymd(2001, 1, 1), "to 2001-01-01"),
        (&trusted, |it| it.not_before = date_time_ymd(2200, 1, 1), "from 2200-01-01"),
        (&trusted, |it| it.subject_alt_names.truncate(1), "not valid for 'node'"),
        (&trusted, |it| it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), "is a CA certificate"),
        (&other, |_| {}, "not signed by a trusted CA"),
    ];
    for (issuer, change, expected) in defects {
        write(at, &trusted, &["db1", "node"], |_| {});
        let working = of_node();
        write(at, issuer, &["db1", "node"], change);
        fs::write(at.join("authority"), trusted.pem()).unwrap();
        let refusal = working.reload().unwrap_err();
        assert!(refusal.to_string().contains(expected), "{refusal}");
        assert_eq!(working.check_for_nodes(), Ok(()));
        let defective = of_node();
        assert_eq!(defective.check_for_nodes(), Err(refusal));
        write(at, &trusted, &["node"], |_| {});
        assert_eq!((working.reload(), defective.reload()), (Ok(true), Ok(true)));
    }
}

#[test]
fn a_certificate_that_only_serves_clients_must_keep_its_host_but_not_client_auth() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    write(at, &authority(), &["db1"], |_| {});
    let credentials = Credentials::load(files(at)).unwrap();
    credentials.require_host("db1").unwrap();
    write(at, &authority(), &["db2"], |_| {});
    assert!(credentials.reload().unwrap_err().to_string().contains("not valid for 'db1'"));
    write(at, &authority(), &["db1"], |it| it.extended_key_usages = vec![ServerAuth]);
    assert_eq!(credentials.reload(), Ok(true));
}

#[tokio::test]
async fn callers_that_stall_in_their_handshakes_do_not_lock_out_a_peer() {
    for security in [Security::default(), required(&authority())] {
        let mut two = Node::start_with(2, CLUSTER, security.clone(), |config| {
            config.max_inbound_connections = 8;
            config.handshake_timeout = Duration::from_hours(1);
        })
        .await;
        let mut strangers = Vec::new();
        for sent in [&b""[..], b"\x16", b"P"].repeat(10) {
            let mut stranger = TcpStream::connect(two.address()).await.unwrap();
            stranger.write_all(sent).await.unwrap();
            strangers.push(stranger);
        }
        connected(&mut start(1, &security).await, &mut two).await;
    }
}

#[tokio::test]
async fn a_certificate_outside_its_dates_is_refused_with_a_clear_error() {
    let authority = authority();
    let directory = tempfile::tempdir().unwrap();
    for (year, own_error, callers_error) in [
        (2000, "has expired: it is valid from 2000", "expired at 2001-01-01T00:00:00Z"),
        (2200, "is not valid yet: it is valid from 2200", "not valid before 2200-01-01T00:00:00Z"),
    ] {
        write(directory.path(), &authority, &["127.0.0.1"], |params| {
            params.not_before = date_time_ymd(year, 1, 1);
            params.not_after = date_time_ymd(year + 1, 1, 1);
        });
        let invalid = Credentials::load(files(directory.path())).unwrap();
        let two = start(2, &Security::tls(invalid.clone(), None, true).unwrap()).await;
        let defect = invalid.check_for_nodes().unwrap_err();
        assert!(defect.to_string().contains(own_error), "{defect}");
        let refused = required(&authority).introduction(&two.address(), TIMEOUT).await.unwrap_err();
        assert!(refused.to_string().contains(callers_error), "{refused}");
    }
}

#[tokio::test]
async fn an_earlier_session_does_not_hide_that_a_certificate_has_expired() {
    let authority = authority();
    let directory = tempfile::tempdir().unwrap();
    let caller = required(&authority);
    let soon = std::time::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(1);
    write(directory.path(), &authority, &["127.0.0.1"], |it| it.not_after = date_time_ymd(1970, 1, 1) + soon);
    let expiring = Credentials::load(files(directory.path())).unwrap();
    let two = start(2, &Security::tls(expiring, None, true).unwrap()).await;
    let refusal = async {
        loop {
            match caller.introduction(&two.address(), TIMEOUT).await {
                Ok(_) => tokio::time::sleep(Duration::from_millis(100)).await,
                Err(refused) => return refused,
            }
        }
    };
    let refused = timeout(TIMEOUT, refusal).await.unwrap();
    assert!(refused.to_string().contains("certificate expired"), "{refused}");
}

#[tokio::test]
async fn a_tls_stream_is_full_duplex_and_shuts_down_cleanly() {
    let authority = authority();
    let credentials = credentials(&authority, &["localhost"]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let served = credentials.clone();
    let echo = tokio::spawn(async move {
        let (socket, _) = listener.accept().await.unwrap();
        let (mut reader, mut writer) = tokio::io::split(served.accept(socket, Callers::All).await.unwrap());
        tokio::io::copy(&mut reader, &mut writer).await.unwrap();
        writer.shutdown().await.unwrap();
    });
    let socket = TcpStream::connect(address).await.unwrap();
    let stream = credentials.connect(socket, "localhost").await.unwrap();
    let (mut reader, mut writer) = tokio::io::split(stream);
    let sent: Vec<u8> = (0..3_000_000_u32).flat_map(u32::to_le_bytes).collect();
    let mut heard = Vec::new();
    let send = async {
        writer.write_all(&sent).await.unwrap();
        writer.shutdown().await.unwrap();
    };
    let (read, ()) =
        timeout(TIMEOUT, async { tokio::join!(reader.read_to_end(&mut heard), send) }).await.unwrap();
    read.unwrap();
    assert!(heard == sent);
    echo.await.unwrap();
}

#[tokio::test]
async fn other_tasks_run_between_the_handshakes_of_a_port() {
    const CLIENTS: usize = 40;
    let own = credentials(&authority(), &["127.0.0.1"]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut handshakes = tokio::task::JoinSet::new();
    let mut sockets = Vec::new();
    for _ in 0..CLIENTS {
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        sockets.push((client, listener.accept().await.unwrap().0));
    }
    for (client, server) in sockets {
        let own = own.clone();
        handshakes.spawn(async move {
            tokio::try_join!(own.connect(client, "127.0.0.1"), own.accept(server, Callers::All))
        });
    }
    while !handshakes.is_empty() {
        tokio::task::yield_now().await;
        let finished = std::iter::from_fn(|| handshakes.try_join_next()).map(|it| it.unwrap().unwrap());
        assert!(finished.count() <= 2);
    }
}

#[tokio::test]
#[ignore = "needs tools"]
async fn a_session_with_a_client_certificate_is_never_resumed() {
    if !paxos_testkit::has_tool("openssl") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    write(directory.path(), &authority(), &["127.0.0.1"], |_| {});
    let own = Credentials::load(files(directory.path())).unwrap();
    for (callers, is_resumable) in [(Callers::All, true), (Callers::Certified, false)] {
        for version in ["-tls1_2", "-tls1_3"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let session = directory.path().join("session");
            let mut client = std::process::Command::new("openssl");
            client.args([
                "s_client",
                "-ign_eof",
                "-cert",
                "certificate",
                "-key",
                "key",
                "-sess_out",
                "session",
                version,
            ]);
            client.args(["-connect", &listener.local_addr().unwrap().to_string()]).current_dir(&directory);
            let client = tokio::task::spawn_blocking(move || client.output().unwrap());
            own.accept(listener.accept().await.unwrap().0, callers).await.unwrap().shutdown().await.unwrap();
            client.await.unwrap();
            assert_eq!(fs::remove_file(session).is_ok(), is_resumable, "{callers:?} {version}");
        }
    }
}
