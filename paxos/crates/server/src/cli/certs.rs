//! `certs`: creates a CA and certificates for testing TLS.

use std::{
    collections::BTreeSet,
    fs::DirBuilder,
    io::Write as _,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::Context as _;
use clap::Args;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

use crate::{
    failure::{Exit, Result},
    program::Program,
    terminal::print_line,
};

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
}

/// Creates a CA, a certificate for each node, and one for clients. The instructions that it prints include
/// the flags of the program's `listeners`, and advice for its `clients`, in which `DIR` stands for the directory.
pub(crate) fn run(options: &CertsOptions, program: Program, listeners: &str, clients: &str) -> Result {
    let CertsOptions { directory, nodes, days } = options;
    let nodes: Vec<_> = nodes.iter().enumerate().map(|(at, node)| node_and_host(at, node)).collect();
    generate(program, directory, &nodes, *days).context("cannot create the certificates")?;
    let at = directory.display();
    print_line!(
        "{at} contains a CA, certificates for {} nodes and one for clients, valid for {days} days.\n\
         They are for testing: anyone who can read ca.key can impersonate a node.\n\
         In production, use your own CA and keep its key off the nodes.",
        nodes.len()
    );
    for (id, _) in &nodes {
        print_line!(
            "\nnode {id}, in addition to its other flags:\n  --tls-cert {at}/node-{id}.crt \
             --tls-key {at}/node-{id}.key --tls-ca {at}/ca.crt --tls-peers require --tls-peer-name {program}-node \
             {listeners}"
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
    let advice = || format!("{} must be a new directory that this user can create", directory.display());
    DirBuilder::new().recursive(true).mode(0o700).create(directory).with_context(advice)?;
    let write = |name: &str, certificate: String, key: &KeyPair| {
        [("crt", certificate), ("key", key.serialize_pem())].iter().try_for_each(|(extension, pem)| {
            let path = directory.join(format!("{name}.{extension}"));
            paxos::directory::private().write(true).create_new(true).open(path)?.write_all(pem.as_bytes())
        })
    };
    let mut ca = params(&format!("{program} test CA {:08x}", fastrand::u32(..)), &[], days)?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)?;
    write("ca", ca.pem(), ca.key()).with_context(advice)?;

    let issue = |name: &str, hosts: &[&str], purposes: &[_]| {
        let mut params = params(name, hosts, days)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = purposes.to_vec();
        // Strict verifiers, such as Python 3.13's, require both key identifiers. rcgen writes the subject key
        // identifier only if it also writes the basic constraints.
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        write(name, params.signed_by(&key, &ca)?.pem(), &key).with_context(advice)
    };
    // This name is in every node's certificate and in no other, for `--tls-peer-name`.
    let peer_name = format!("{program}-node");
    for (id, host) in nodes {
        let hosts = [*host, &peer_name, "localhost", "127.0.0.1", "::1"];
        issue(&format!("node-{id}"), &hosts, &[ServerAuth, ClientAuth])?;
    }
    issue("client", &[], &[ClientAuth])
}

fn params(name: &str, hosts: &[&str], days: u32) -> Result<CertificateParams, rcgen::Error> {
    let hosts: BTreeSet<String> = hosts.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(Vec::from_iter(hosts))?;
    params.distinguished_name.push(DnType::CommonName, name);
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
