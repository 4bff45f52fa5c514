//! What a CA file admits: its CAs, its pinned certificates and its revocation lists.

use std::fs;

use paxos_transports::{
    internal::Renewal as _,
    tls::{Callers, CredentialFiles, Credentials, TlsError},
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationList, CertificateRevocationListParams,
    CrlDistributionPoint, CrlIssuingDistributionPoint, DnType, DnValue, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tempfile::TempDir;

use super::{tls::new_key, *};

const HOST: &str = "127.0.0.1";
const ACCEPTED: &str = "accepted";
const REVOKED: &str = "is on a revocation list";
const NO_CA: &str = "is in the CA file but is not a CA";

/// A certificate and its key.
struct Holder {
    params: CertificateParams,
    key: KeyPair,
    pem: String,
}

fn params(name: &str, serial: u64, is_ca: IsCa) -> CertificateParams {
    let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial.into());
    params.is_ca = is_ca;
    params
}

fn ca(name: &str, serial: u64) -> CertificateParams {
    params(name, serial, IsCa::Ca(BasicConstraints::Unconstrained))
}

fn leaf(serial: u64) -> CertificateParams {
    params(&format!("leaf {serial}"), serial, IsCa::ExplicitNoCa)
}

/// Its `nextUpdate` has passed.
pub(super) fn revocation_list(serials: Vec<SerialNumber>) -> CertificateRevocationListParams {
    let time = date_time_ymd(2021, 1, 1);
    let revoke = |serial_number| RevokedCertParams {
        serial_number,
        revocation_time: time,
        reason_code: None,
        invalidity_date: None,
    };
    CertificateRevocationListParams {
        this_update: time,
        next_update: date_time_ymd(2022, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: serials.into_iter().map(revoke).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

fn self_signed(params: CertificateParams) -> Holder {
    let key = new_key();
    Holder { pem: params.self_signed(&key).unwrap().pem(), params, key }
}

impl Holder {
    fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::from_params(&self.params, &self.key)
    }

    fn issue(&self, params: CertificateParams) -> Self {
        let key = new_key();
        Self { pem: params.signed_by(&key, &self.issuer()).unwrap().pem(), params, key }
    }

    /// Another certificate for the name and key of `subject`.
    fn reissue(&self, subject: &Self, serial: u64) -> String {
        let mut params = subject.params.clone();
        params.serial_number = Some(serial.into());
        params.signed_by(&subject.key, &self.issuer()).unwrap().pem()
    }

    fn list_with(
        &self,
        serials: &[u64],
        change: impl FnOnce(&mut CertificateRevocationListParams),
    ) -> CertificateRevocationList {
        let mut list = revocation_list(serials.iter().copied().map(SerialNumber::from).collect());
        change(&mut list);
        list.signed_by(&self.issuer()).unwrap()
    }

    fn list(&self, serials: &[u64]) -> String {
        self.list_with(serials, |_| {}).pem().unwrap()
    }
}

fn join(parts: &[&String]) -> String {
    parts.iter().map(|part| part.as_str()).collect()
}

fn load_in(at: &TempDir, own: &Holder, chain: &[&String], file: &[u8]) -> Result<Credentials, TlsError> {
    let [certificate, key, authorities] = ["own.crt", "own.key", "ca.crt"].map(|name| at.path().join(name));
    fs::write(&certificate, own.pem.clone() + &join(chain)).unwrap();
    fs::write(&key, own.key.serialize_pem()).unwrap();
    fs::write(&authorities, file).unwrap();
    Credentials::load(CredentialFiles {
        certificate: Some((certificate, key)),
        authorities: Some(authorities),
    })
}

fn load(own: &Holder, chain: &[&String], file: &[u8]) -> Credentials {
    load_in(&tempfile::tempdir().unwrap(), own, chain, file).unwrap()
}

/// The outcomes of a handshake for the server and the client.
async fn handshake(server: &Credentials, callers: Callers, client: &Credentials) -> [String; 2] {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    let outcomes: [_; 2] =
        tokio::join!(server.accept(accepted, callers), client.connect(socket, HOST)).into();
    outcomes.map(|outcome| outcome.map_or_else(|error| error.to_string(), |_| ACCEPTED.into()))
}

/// What a side with this CA file says of `holder`, who also presents `chain`, as a client and as a server.
async fn verdicts(file: &[u8], holder: &Holder, chain: &[&String]) -> [String; 2] {
    let own = self_signed(leaf(999));
    let judge = load(&own, &[], file);
    let judged = load(holder, chain, own.pem.as_bytes());
    let [as_client, _] = handshake(&judge, Callers::Certified, &judged).await;
    let [_, as_server] = handshake(&judged, Callers::All, &judge).await;
    [as_client, as_server]
}

/// The parts of the CA file, who connects, the other certificates that it presents, and the verdict.
type Case<'a> = (&'a [&'a String], &'a Holder, &'a [&'a String], &'a str);

async fn check(cases: &[Case<'_>]) {
    for (row, (file, holder, chain, expected)) in cases.iter().enumerate() {
        for verdict in verdicts(join(file).as_bytes(), holder, chain).await {
            assert!(verdict.contains(expected), "row {row}: expected '{expected}', found '{verdict}'");
        }
    }
}

#[tokio::test]
async fn a_revoked_ca_admits_nobody_whether_it_is_listed_or_presented() {
    let root = self_signed(ca("root", 1));
    let upper = root.issue(ca("upper", 2));
    let lower = upper.issue(ca("lower", 3));
    let [of_root, of_upper, of_lower] = [&root, &upper, &lower].map(|issuer| issuer.issue(leaf(4)));
    let list = root.list(&[2]);
    let all = [&lower.pem, &upper.pem, &root.pem, &list];
    check(&[
        (&all[..3], &of_lower, &[], ACCEPTED),
        (&all, &of_root, &[], ACCEPTED),
        (&all, &of_root, &[&upper.pem], ACCEPTED),
        (&all, &upper, &[], REVOKED),
        (&all, &of_upper, &[], REVOKED),
        (&all, &of_upper, &[&upper.pem], REVOKED),
        (&all, &of_lower, &[], REVOKED),
        (&[&root.pem, &list], &of_lower, &[&lower.pem, &upper.pem], REVOKED),
        (&[&root.pem, &list], &of_upper, &[&upper.pem; 20], REVOKED),
        (&[&root.pem, &list], &of_root, &[&root.pem; 20], ACCEPTED),
        (&[&upper.pem, &root.list(&[9])], &of_upper, &[], ACCEPTED),
        (&[&upper.pem, &list], &of_upper, &[], REVOKED),
        (&[&root.pem, &root.list(&[1])], &of_root, &[], REVOKED),
    ])
    .await;
}

#[tokio::test]
async fn another_certificate_for_a_revoked_ca_counts_only_if_it_is_trusted() {
    let [root, stranger] = ["root", "stranger"].map(|name| self_signed(ca(name, 1)));
    let middle = root.issue(ca("middle", 2));
    let client = middle.issue(leaf(3));
    let renewed = root.reissue(&middle, 4);
    let foreign = stranger.reissue(&middle, 4);
    let list = root.list(&[2]);
    let untrusted = "not signed by a trusted CA";
    check(&[
        (&[&root.pem, &middle.pem, &renewed, &list], &client, &[], ACCEPTED),
        (&[&root.pem, &middle.pem, &list], &client, &[&middle.pem, &renewed], ACCEPTED),
        (&[&root.pem, &middle.pem, &list], &client, &[&middle.pem, &foreign], untrusted),
        (&[&root.pem, &middle.pem, &client.pem, &list], &client, &[&foreign], untrusted),
        (&[&root.pem, &stranger.pem, &foreign, &middle.pem, &list], &client, &[], ACCEPTED),
    ])
    .await;
}

#[tokio::test]
async fn a_listed_certificate_admits_itself_but_signs_others_only_if_it_is_a_ca() {
    let unconstrained = IsCa::Ca(BasicConstraints::Unconstrained);
    for (is_ca, usages, expected) in [
        (unconstrained, vec![], ACCEPTED),
        (unconstrained, vec![KeyUsagePurpose::KeyCertSign], ACCEPTED),
        (unconstrained, vec![KeyUsagePurpose::DigitalSignature], NO_CA),
        (IsCa::ExplicitNoCa, vec![], NO_CA),
        (IsCa::ExplicitNoCa, vec![KeyUsagePurpose::KeyCertSign], NO_CA),
        (IsCa::NoCa, vec![], NO_CA),
        (IsCa::NoCa, vec![KeyUsagePurpose::KeyCertSign], ACCEPTED),
    ] {
        let mut listed = params("listed", 1, is_ca);
        listed.key_usages = usages;
        let listed = self_signed(listed);
        let middle = listed.issue(ca("middle", 2));
        check(&[
            (&[&listed.pem], &listed, &[], ACCEPTED),
            (&[&listed.pem], &listed.issue(leaf(3)), &[], expected),
            (&[&listed.pem], &middle.issue(leaf(3)), &[&middle.pem], expected),
        ])
        .await;
    }
}

#[tokio::test]
async fn a_ca_that_is_valid_since_before_1970_works() {
    let mut root = ca("root", 1);
    root.not_before = date_time_ymd(1, 1, 1);
    let root = self_signed(root);
    let file = [&root.pem, &root.list(&[3])];
    check(&[(&file, &root.issue(leaf(2)), &[], ACCEPTED), (&file, &root.issue(leaf(3)), &[], REVOKED)]).await;
}

#[tokio::test]
async fn a_pinned_certificate_works_until_it_or_its_ca_is_revoked() {
    let root = self_signed(ca("root", 1));
    let middle = root.issue(ca("middle", 2));
    let pinned = middle.issue(leaf(3));
    check(&[
        (&[&pinned.pem], &pinned, &[], ACCEPTED),
        (&[&pinned.pem, &middle.list(&[4])], &pinned, &[], ACCEPTED),
        (&[&pinned.pem, &middle.list(&[3])], &pinned, &[], REVOKED),
        (&[&pinned.pem, &middle.pem, &middle.list(&[3])], &pinned, &[], REVOKED),
        (&[&pinned.pem, &middle.pem, &root.pem, &root.list(&[2])], &pinned, &[], REVOKED),
        (&[&pinned.pem, &root.pem, &root.list(&[2])], &pinned, &[&middle.pem], REVOKED),
    ])
    .await;
}

#[tokio::test]
async fn a_list_belongs_to_a_key_and_not_to_a_name() {
    let root = self_signed(ca("root", 1));
    let [old, new] = [2, 3].map(|serial| root.issue(ca("clients", serial)));
    let [of_old, of_new] = [&old, &new].map(|issuer| issuer.issue(leaf(7)));
    let revoking = old.list(&[7]);
    let empty = new.list(&[]);
    let misnamed =
        |list: &mut CertificateRevocationListParams| list.key_identifier_method = KeyIdMethod::Sha512;
    let misnamed = old.list_with(&[7], misnamed).pem().unwrap();
    for file in [
        &[&old.pem, &revoking, &new.pem, &empty][..],
        &[&new.pem, &empty, &old.pem, &revoking],
        &[&old.pem, &revoking, &new.pem],
        &[&root.pem, &revoking, &empty],
        &[&root.pem, &new.pem, &revoking],
        &[&root.pem, &misnamed, &empty],
    ] {
        check(&[(file, &of_old, &[&old.pem], REVOKED), (file, &of_new, &[&new.pem], ACCEPTED)]).await;
    }
    check(&[(&[&old.pem, &old.list(&[]), &new.pem, &new.list(&[7])], &of_old, &[], ACCEPTED)]).await;
}

#[tokio::test]
async fn a_list_may_spell_the_name_of_its_ca_differently() {
    let mut root = self_signed(ca("root", 1));
    let client = root.issue(leaf(2));
    root.params
        .distinguished_name
        .push(DnType::CommonName, DnValue::PrintableString("ROOT".try_into().unwrap()));
    check(&[(&[&root.pem, &root.list(&[2])], &client, &[], REVOKED)]).await;
}

#[tokio::test]
async fn the_last_list_of_a_key_and_distribution_point_counts() {
    let root = self_signed(ca("root", 1));
    let client = root.issue(leaf(2));
    let part = |name: &str, serials: &[u64]| {
        let distribution_point = CrlDistributionPoint { uris: vec![format!("http://ca.example/{name}")] };
        let point = CrlIssuingDistributionPoint { distribution_point, scope: None };
        root.list_with(serials, |list| list.issuing_distribution_point = Some(point)).pem().unwrap()
    };
    check(&[
        (&[&root.pem, &root.list(&[]), &root.list(&[2])], &client, &[], REVOKED),
        (&[&root.pem, &root.list(&[2]), &root.list(&[])], &client, &[], ACCEPTED),
        (&[&root.pem, &part("a", &[2]), &part("b", &[])], &client, &[], REVOKED),
        (&[&root.pem, &part("a", &[2]), &part("a", &[])], &client, &[], ACCEPTED),
    ])
    .await;
}

/// Changes a byte of the signature.
fn with_wrong_signature(pem: &str) -> String {
    let end = pem.find("-----END").unwrap();
    let (index, old) = pem[..end].char_indices().rev().filter(|(_, it)| it.is_alphanumeric()).nth(8).unwrap();
    [&pem[..index], if old == 'A' { "B" } else { "A" }, &pem[index + 1..]].concat()
}

#[tokio::test]
async fn a_damaged_list_of_a_ca_that_is_not_in_the_file_still_revokes() {
    let root = self_signed(ca("root", 1));
    let middle = root.issue(ca("middle", 2));
    let list = with_wrong_signature(&middle.list(&[3]));
    check(&[(&[&root.pem, &list], &middle.issue(leaf(3)), &[&middle.pem], REVOKED)]).await;
}

#[test]
fn unreadable_content_is_the_same_error_at_a_start_and_at_a_reload() {
    let root = self_signed(ca("root", 1));
    let own = root.issue(leaf(2));
    let list = root.list(&[3]);
    let der = root.list_with(&[3], |_| {}).der().to_vec();
    let lines: Vec<_> = list.split_inclusive('\n').collect();
    let last = lines.len() - 1;
    let unreadable: [(Vec<u8>, &str); 16] = [
        (der.clone(), "contains DER, not only PEM; remove that part, and append the output of `openssl crl"),
        (der[..der.len() / 2].into(), "contains DER"),
        (b"\x1f\x8b\x08\0".into(), "contains binary data at byte"),
        (vec![0; 512], "contains binary data at byte"),
        (lines[..last].concat().into(), "a block 'X509 CRL' has no END line"),
        ((lines[..last].concat() + &root.pem).into(), "a block 'X509 CRL' has no END line"),
        (format!("the list:{list}").into(), "base64 without a BEGIN line"),
        (lines[2..].concat().into(), "a block 'X509 CRL' has no BEGIN line"),
        (list.replace('\n', " ").into(), "a BEGIN line is malformed"),
        (list.replacen("\nMI", "\n!I", 1).into(), "is damaged"),
        ([lines[0], lines[1], lines[last]].concat().into(), "unusable revocation list (number 1"),
        (with_wrong_signature(&list).into(), "number 1, from 'CN=root', does not match the key"),
        (list.replace("X509 CRL", "CERTIFICATE").into(), "certificate 2 is malformed"),
        (list.replace("X509 CRL", "CRL").into(), "contains a block 'CRL'"),
        (list.replace("X509 CRL", "PKCS7").into(), "`openssl pkcs7"),
        (root.pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE").into(), "`openssl x509"),
    ];
    let at = tempfile::tempdir().unwrap();
    for (appended, expected) in unreadable {
        let running = load_in(&at, &own, &[], root.pem.as_bytes()).unwrap();
        let error = load_in(&at, &own, &[], &[root.pem.as_bytes(), &appended].concat()).unwrap_err();
        assert!(
            error.to_string().contains("ca.crt ") && error.to_string().contains(expected),
            "{expected}: {error}"
        );
        assert_eq!(running.candidates().unwrap_err(), error);
        assert_eq!(running.reload(), Err(error));
    }
}

#[tokio::test]
async fn a_file_means_the_same_however_it_was_saved() {
    let root = self_signed(ca("root", 1));
    let [valid, revoked] = [2, 3].map(|serial| root.issue(leaf(serial)));
    let list = root.list(&[3]);
    let plain = join(&[&root.pem, &list]);
    let commented = format!(
        "# Főtanúsítvány, корневой\n=====\nBag Attributes\n    localKeyID: 01 00\nsubject=CN = root\n{}---\n\
         Certificate Revocation List (CRL):\n\tSerial Number: 03\n{list}-----\n",
        root.pem
    );
    let windows = format!("\u{feff}{}", commented.replace('\n', "\r\n"));
    let disabled = valid.pem.lines().flat_map(|line| ["# ", line, "\n"]).collect::<String>();
    let files: [Vec<u8>; 9] = [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
        commented.into(),
        [root.pem.trim(), list.trim()].concat().into(),
        format!("{plain}\0").into(),
        format!("{plain}\x1a").into(),
        format!("{disabled}{plain}").into(),
        format!("{}{plain}", valid.key.serialize_pem()).into(),
    ];
    for file in files {
        assert_eq!(verdicts(&file, &valid, &[]).await, [ACCEPTED; 2]);
        assert!(verdicts(&file, &revoked, &[]).await.iter().all(|it| it.contains(REVOKED)));
    }
}

#[test]
fn a_node_does_not_adopt_a_file_that_revokes_its_ca() {
    let root = self_signed(ca("root", 1));
    let middle = root.issue(ca("middle", 2));
    let own = middle.issue(leaf(3));
    let at = tempfile::tempdir().unwrap();
    let of_node = |file: &[&String]| {
        let credentials = load_in(&at, &own, &[], join(file).as_bytes()).unwrap();
        Security::tls(credentials.clone(), None, true).unwrap();
        credentials
    };
    let running = of_node(&[&root.pem, &middle.pem]);
    let error = of_node(&[&root.pem, &middle.pem, &root.list(&[2])]).check_for_nodes().unwrap_err();
    assert!(error.to_string().contains("in the CA file, or its CA is"), "{error}");
    assert_eq!(running.reload(), Err(error));
}

/// rcgen writes no version 1, no SHA-1, and no list without a key identifier.
#[tokio::test]
#[ignore = "needs tools"]
async fn files_from_openssl_mean_the_same() {
    if !paxos_testkit::has_tool("openssl") {
        return;
    }
    let script = r#"
        request() { name=$1; shift; openssl req -config config -newkey rsa:2048 -nodes -keyout $name.key "$@"; }
        issue() {
            echo $4 >extensions
            request $1 -subj /CN=$1 | openssl x509 -req -CA $2.crt -CAkey $2.key -set_serial $3 -extfile extensions $5 -out $1.crt
        }
        list() {
            ca="openssl ca -config config -cert $1.crt -keyfile $1.key"
            : >index && $ca -revoke $2.crt && $ca -gencrl -crldays 9 $3 | openssl crl -text
        }
        printf '[req]\ndistinguished_name=own\n[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n' >config
        echo 01 >number
        for root in old new; do
            request $root -subj /CN=root -x509 -x509v1 -out $root.crt || request $root -subj /CN=root -x509 -out $root.crt
            issue of-$root $root 2 subjectAltName=IP:127.0.0.1
        done
        issue weak old 3 basicConstraints=CA:TRUE -sha1
        issue of-weak weak 4 subjectAltName=IP:127.0.0.1
        openssl x509 -in old.crt -text >old.txt
        list old of-old >of-old.crl
        list old weak >weak.crl
        list old weak '-md sha1' >sha1.crl"#;
    let at = tempfile::tempdir().unwrap();
    let output = std::process::Command::new("sh").args(["-ec", script]).current_dir(&at).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let read = |name: &str| fs::read_to_string(at.path().join(name)).unwrap();
    let [of_old, of_new, of_weak] = ["of-old", "of-new", "of-weak"].map(|name| Holder {
        params: CertificateParams::default(),
        key: KeyPair::from_pem(&read(&format!("{name}.key"))).unwrap(),
        pem: read(&format!("{name}.crt")),
    });
    let [old, new, weak, list] = ["old.txt", "new.crt", "weak.crt", "of-old.crl"].map(read);
    check(&[
        (&[&old, &new, &list], &of_old, &[], REVOKED),
        (&[&old, &new, &list], &of_new, &[], ACCEPTED),
        (&[&old, &weak, &list], &of_weak, &[], ACCEPTED),
        (&[&old, &weak, &read("weak.crl")], &of_weak, &[], REVOKED),
    ])
    .await;
    for (file, expected) in
        [([&new, &list], "from a former key"), ([&old, &read("sha1.crl")], "such as SHA-1")]
    {
        let error = load_in(&at, &of_old, &[], join(&file).as_bytes()).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
