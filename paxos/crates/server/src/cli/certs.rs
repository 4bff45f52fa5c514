//! `certs`: creates, renews and adds to a CA and certificates for testing TLS.

use std::{
    fs::{self, DirBuilder},
    io::Write as _,
    net::IpAddr,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, ensure};
use base64::prelude::*;
use clap::Args;
use paxos::internal::SmallSet;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use x509_cert::{
    Certificate,
    crl::CertificateList,
    der::Decode as _,
    ext::pkix::{SubjectAltName, name::GeneralName},
};

use crate::{
    failure::{Exit, Result},
    program::Program,
    terminal::{NewFile, print_line},
};

type Authority = CertifiedIssuer<'static, KeyPair>;

#[derive(Debug, Args)]
pub(crate) struct CertsOptions {
    /// The directory to create them in
    directory: PathBuf,
    /// The host name or IP address of each node, as in db1.example,db2.example, or the value of --cluster
    #[arg(long, value_delimiter = ',', default_value = "1=127.0.0.1,2=127.0.0.1,3=127.0.0.1")]
    nodes: Vec<String>,
    /// The validity period, in days
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Renew the CA and all certificates in the directory. They keep their keys and names, so nodes may get the new files in any order
    #[arg(long, conflicts_with_all = ["nodes", "add"])]
    renew: bool,
    /// Add the certificate of a node to the directory, as in 4=db4.example
    #[arg(long, value_name = "ID=HOST", value_delimiter = ',', conflicts_with = "nodes")]
    add: Vec<String>,
}

/// Creates a CA, a certificate for each node, and one for clients. The instructions that it prints include
/// the flags of the program's `listeners`, and advice for its `clients`, in which `DIR` stands for the directory.
pub(crate) fn run(options: &CertsOptions, program: Program, listeners: &str, clients: &str) -> Result {
    let CertsOptions { directory, nodes, days, renew: is_renewal, add } = options;
    let at = directory.display();
    if *is_renewal {
        let count = renew(program, directory, *days).context("cannot renew the certificates")?;
        print_line!(
            "ca.crt and {count} certificates in {at} are valid for {days} days from now.\n\
             Copy them to the nodes and the clients. A node needs no restart."
        );
        return Ok(Exit::Ok);
    }
    let nodes = if add.is_empty() { nodes } else { add };
    let nodes: Vec<_> = nodes.iter().enumerate().map(|(at, node)| node_and_host(at, node)).collect();
    if add.is_empty() {
        generate(program, directory, &nodes, *days).context("cannot create the certificates")?;
        print_line!(
            "{at} contains a CA, certificates for {} nodes and one for clients, valid for {days} days.\n\
             They are for testing: anyone who can read ca.key can impersonate a node.\n\
             In production, use your own CA and keep its key off the nodes.",
            nodes.len()
        );
    } else {
        let add = || {
            ensure!(add.iter().all(|node| node.contains('=')), "write each node as ID=HOST");
            issue_nodes(program, directory, &load_authority(program, directory, *days)?, &nodes, *days)
        };
        add().context("cannot add the certificate")?;
    }
    for (id, _) in &nodes {
        print_line!(
            "\nnode {id}, in addition to its other flags:\n  --tls-cert {at}/node-{id}.crt \
             --tls-key {at}/node-{id}.key --tls-ca {at}/ca.crt {listeners}"
        );
    }
    print_line!("\nclients:\n{}", clients.replace("DIR", &at.to_string()));
    print_line!("To enable TLS in a running cluster, first restart each node with --tls-peers prefer.");
    Ok(Exit::Ok)
}

/// Parses `2=host:port`, where the id and the port are optional.
fn node_and_host(at: usize, node: &str) -> (String, &str) {
    let (id, address) = match node.trim().split_once('=') {
        Some((id, address)) => (id.to_owned(), address),
        None => ((at + 1).to_string(), node.trim()),
    };
    let has_port = !address.ends_with(']') && address.parse::<std::net::Ipv6Addr>().is_err();
    let host = if has_port { crate::net::host(address) } else { address };
    (id, host.trim_start_matches('[').trim_end_matches(']'))
}

fn generate(program: Program, directory: &Path, nodes: &[(String, &str)], days: u32) -> anyhow::Result<()> {
    let advice = || {
        format!(
            "{} must be a new directory that this user can create; for an existing one, see --renew and --add",
            directory.display()
        )
    };
    DirBuilder::new().recursive(true).mode(0o700).create(directory).with_context(advice)?;
    let name = format!("{program} test CA {:08x}", fastrand::u32(..));
    let ca = authority(&name, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?, days)?;
    create(directory, "ca", &ca.pem(), ca.key()).with_context(advice)?;
    issue_nodes(program, directory, &ca, nodes, days)?;
    issue(directory, &ca, "client", &[], days)
}

fn issue_nodes(
    program: Program,
    directory: &Path,
    ca: &Authority,
    nodes: &[(String, &str)],
    days: u32,
) -> anyhow::Result<()> {
    let peer_name = program.peer_name();
    nodes.iter().try_for_each(|(id, host)| {
        let hosts = [*host, &peer_name, "localhost", "127.0.0.1", "::1"].map(String::from);
        issue(directory, ca, &format!("node-{id}"), &hosts, days)
    })
}

fn issue(directory: &Path, ca: &Authority, name: &str, hosts: &[String], days: u32) -> anyhow::Result<()> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    create(directory, name, &sign(ca, name, hosts, &key, days)?, &key)
}

fn create(directory: &Path, name: &str, certificate: &str, key: &KeyPair) -> anyhow::Result<()> {
    [("crt", certificate), ("key", &key.serialize_pem())].iter().try_for_each(|(extension, pem)| {
        let path = directory.join(format!("{name}.{extension}"));
        let file = paxos::internal::directory::private().write(true).create_new(true).open(&path);
        file.and_then(|mut file| file.write_all(pem.as_bytes())).with_context(|| path.display().to_string())
    })
}

fn authority(name: &str, key: KeyPair, days: u32) -> anyhow::Result<Authority> {
    let mut ca = params(name, &[], days)?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(CertifiedIssuer::self_signed(ca, key)?)
}

/// A certificate without `hosts` is a client's.
fn sign(ca: &Authority, name: &str, hosts: &[String], key: &KeyPair, days: u32) -> anyhow::Result<String> {
    let mut params = params(name, hosts, days)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        if hosts.is_empty() { vec![ClientAuth] } else { vec![ServerAuth, ClientAuth] };
    // Strict verifiers, such as Python 3.13's, require both key identifiers. rcgen writes the subject key
    // identifier only if it also writes the basic constraints.
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;
    Ok(params.signed_by(key, ca)?.pem())
}

/// A certificate in the directory, with its key.
struct Stored {
    path: PathBuf,
    name: String,
    issuer: String,
    serial: Vec<u8>,
    hosts: Vec<String>,
    key: KeyPair,
    /// What follows it in its file, such as another CA or a revocation list.
    rest: String,
}

impl Stored {
    fn read(path: PathBuf) -> anyhow::Result<Self> {
        let read =
            |path: &Path| fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()));
        let text = read(&path)?;
        let key = KeyPair::from_pem(&read(&path.with_extension("key"))?)?;
        let parse = || {
            let (first, rest) =
                text.strip_prefix("-----BEGIN CERTIFICATE-----")?.split_once("-----END CERTIFICATE-----")?;
            let der = BASE64_STANDARD.decode(first.replace(char::is_whitespace, "")).ok()?;
            let certificate = Certificate::from_der(&der).ok()?;
            let fields = certificate.tbs_certificate();
            let [name, issuer] =
                [fields.subject(), fields.issuer()].map(|it| it.to_string().replacen("CN=", "", 1));
            let names = fields.get_extension::<SubjectAltName>().ok()?.map_or_default(|(_, names)| names.0);
            let hosts = names.iter().map(host_of).collect::<Option<_>>()?;
            let serial = fields.serial_number().as_bytes().to_vec();
            let has_key =
                fields.subject_public_key_info().subject_public_key.raw_bytes() == key.public_key_raw();
            has_key.then(|| Self {
                path: path.clone(),
                name,
                issuer,
                serial,
                hosts,
                key,
                rest: rest.trim_start().into(),
            })
        };
        parse().with_context(|| {
            format!("{} is not a certificate from 'certs', or does not match its key", path.display())
        })
    }

    /// The file keeps its owner and its permissions, so that the node can still read it.
    fn replace(&self, certificate: &str) -> anyhow::Result<()> {
        let old = self.path.metadata()?;
        let (file, mut writer) = NewFile::create(&self.path)?;
        writer.write_all([certificate, &self.rest].concat().as_bytes()).and_then(|()| writer.flush())?;
        writer.get_ref().set_permissions(old.permissions())?;
        file.finish()?;
        // Only root may give a file away.
        let _ = chown(&self.path, Some(old.uid()), Some(old.gid()));
        Ok(())
    }
}

fn revoked_serials(pem: &str) -> Option<Vec<Vec<u8>>> {
    let mut serials = Vec::new();
    for block in pem.split("-----BEGIN X509 CRL-----").skip(1) {
        let der = BASE64_STANDARD.decode(block.split_once('-')?.0.replace(char::is_whitespace, "")).ok()?;
        let list: CertificateList = CertificateList::from_der(&der).ok()?;
        let revoked = list.tbs_cert_list.revoked_certificates.into_iter().flatten();
        serials.extend(revoked.map(|it| it.serial_number.as_bytes().to_vec()));
    }
    Some(serials)
}

fn host_of(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(bytes) => {
            let short = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
            Some(
                short.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from)).ok()?.to_string(),
            )
        }
        _ => None,
    }
}

/// The directory's CA, with a new validity period.
fn load_authority(program: Program, directory: &Path, days: u32) -> anyhow::Result<Authority> {
    let Stored { path, name, key, .. } = Stored::read(directory.join("ca.crt"))?;
    ensure!(
        name.starts_with(&format!("{program} test CA ")),
        "'{program} certs' has not created {}; use your own CA's tools",
        path.display()
    );
    authority(&name, key, days)
}

/// Reads all files before it replaces any, and returns the number of certificates other than the CA's.
fn renew(program: Program, directory: &Path, days: u32) -> anyhow::Result<usize> {
    let ca = load_authority(program, directory, days)?;
    let old_ca = Stored::read(directory.join("ca.crt"))?;
    let revoked = revoked_serials(&old_ca.rest).context("a revocation list in ca.crt is unusable")?;
    let mut renewed = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name == "client.crt" || (name.starts_with("node-") && name.ends_with(".crt")) {
            let old = Stored::read(path)?;
            ensure!(old.issuer == old_ca.name, "{} is from another CA", old.path.display());
            ensure!(
                !revoked.contains(&old.serial),
                "{} is revoked; delete it and its key first",
                old.path.display()
            );
            renewed.push((sign(&ca, &old.name, &old.hosts, &old.key, days)?, old));
        }
    }
    old_ca.replace(&ca.pem())?;
    renewed.iter().try_for_each(|(certificate, old)| old.replace(certificate))?;
    Ok(renewed.len())
}

fn params(name: &str, hosts: &[String], days: u32) -> Result<CertificateParams, rcgen::Error> {
    let hosts: SmallSet<String> = hosts.iter().cloned().collect();
    let mut params = CertificateParams::new(Vec::from_iter(hosts))?;
    params.distinguished_name.push(DnType::CommonName, name);
    // By default it would depend only on the key, which a renewal keeps.
    params.serial_number = Some(fastrand::u64(1..).into());
    let now = SystemTime::now();
    let day = Duration::from_hours(24);
    // Backdated, to tolerate clock skew.
    params.not_before = (now - day).into();
    params.not_after = (now + day * days).into();
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_given_as_hosts_or_as_cluster_members() {
        for (given, expected) in [
            ("db1.example", ("3", "db1.example")),
            ("db1.example:7101", ("3", "db1.example")),
            ("7=10.0.0.1:7101", ("7", "10.0.0.1")),
            ("7=[::1]:7101", ("7", "::1")),
            ("[::1]", ("3", "::1")),
            ("::1", ("3", "::1")),
        ] {
            let (id, host) = node_and_host(2, given);
            assert_eq!((&id[..], host), expected);
        }
    }
}
