//! `kvstore certs`: creates a CA and certificates for testing TLS.

use std::{
    fs::{DirBuilder, File},
    io::Write as _,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use clap::Args;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

use super::{
    failure::{Exit, Failure},
    terminal::print_line,
};

/// A name that is in every node's certificate and in no other, for `--tls-peer-name`.
const NODE: &str = "kvstore-node";

#[derive(Debug, Args)]
pub(super) struct CertsOptions {
    /// The directory to create them in
    directory: PathBuf,
    /// The host name or IP address of each node, as in db1.example,db2.example, or the value of --cluster
    #[arg(long, value_delimiter = ',', default_value = "1=127.0.0.1,2=127.0.0.1,3=127.0.0.1")]
    nodes: Vec<String>,
    /// The validity period, in days
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

/// Creates a CA, a certificate for each node, and one for clients.
pub(super) fn run(options: &CertsOptions) -> Result<Exit, Failure> {
    let CertsOptions { directory, nodes, days } = options;
    let nodes: Vec<(String, &str)> =
        nodes.iter().enumerate().map(|(at, node)| node_and_host(at, node)).collect();
    let failed = |error: rcgen::Error| Failure::error(format!("cannot create the certificates: {error}"));
    let generate = || {
        let authority = authority(*days)?;
        let mut files =
            vec![("ca.crt".to_owned(), authority.pem()), ("ca.key".into(), authority.key().serialize_pem())];
        let for_nodes = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        for (id, host) in &nodes {
            let names = [*host, NODE, "localhost", "127.0.0.1", "::1"];
            files.extend(pair(&authority, &format!("node-{id}"), &names, &for_nodes, *days)?);
        }
        files.extend(pair(&authority, "client", &[], &[ExtendedKeyUsagePurpose::ClientAuth], *days)?);
        Ok(files)
    };
    let files = generate().map_err(failed)?;
    let write_all = || {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        files.iter().try_for_each(|(name, text)| write(&directory.join(name), text))
    };
    write_all().map_err(|error| {
        Failure::error(format!(
            "{}: {error}; name a new directory that this user can create",
            directory.display()
        ))
    })?;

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
             --tls-key {at}/node-{id}.key --tls-ca {at}/ca.crt --tls-peers require --tls-peer-name {NODE} \
             --tls-resp HOST:PORT"
        );
    }
    print_line!(
        "\nclients:\n  redis-cli --tls --cacert {at}/ca.crt -h HOST -p PORT\n  \
         kvstore get KEY --endpoints rediss://HOST:PORT --tls-ca {at}/ca.crt\n\
         With --tls-client-auth, clients also need client.crt and client.key.\n\
         To enable TLS in a running cluster, first restart each node with --tls-peers prefer."
    );
    Ok(Exit::Ok)
}

/// Parses `2=host:port`, where the id and the port are optional.
fn node_and_host(at: usize, node: &str) -> (String, &str) {
    let (id, address) = match node.trim().split_once('=') {
        Some((id, address)) => (id.to_owned(), address),
        None => ((at + 1).to_string(), node.trim()),
    };
    let is_bare = address.parse::<std::net::Ipv6Addr>().is_ok();
    let host = if is_bare || address.ends_with(']') {
        address
    } else {
        address.rsplit_once(':').map_or(address, |(host, _)| host)
    };
    (id, host.trim_start_matches('[').trim_end_matches(']'))
}

fn params(name: &str, names: &[&str], days: u32) -> Result<CertificateParams, rcgen::Error> {
    let mut unique: Vec<String> = Vec::new();
    for name in names {
        if !unique.iter().any(|known| known == name) {
            unique.push((*name).to_owned());
        }
    }
    let mut params = CertificateParams::new(unique)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let day = Duration::from_hours(24);
    // Backdated, to tolerate clock skew.
    params.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(day);
    params.not_after = date_time_ymd(1970, 1, 1) + now + day * days;
    Ok(params)
}

fn authority(days: u32) -> Result<CertifiedIssuer<'static, KeyPair>, rcgen::Error> {
    let mut params = params(&format!("kvstore test CA {:08x}", fastrand::u32(..)), &[], days)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

/// The names and contents of the files for a certificate and its key.
fn pair(
    authority: &CertifiedIssuer<'static, KeyPair>,
    file: &str,
    names: &[&str],
    purposes: &[ExtendedKeyUsagePurpose],
    days: u32,
) -> Result<[(String, String); 2], rcgen::Error> {
    let mut params = params(file, names, days)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = purposes.to_vec();
    // Strict verifiers, such as Python 3.13's, require both key identifiers. rcgen writes the subject's only
    // along with the basic constraints.
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.signed_by(&key, authority)?;
    Ok([(format!("{file}.crt"), certificate.pem()), (format!("{file}.key"), key.serialize_pem())])
}

/// Creates a file that only its owner can read. Never overwrites one.
fn write(path: &Path, text: &str) -> std::io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())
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
