//! Certificates on the command line.

use std::path::PathBuf;

use clap::{ArgMatches, Args, FromArgMatches as _};

use crate::{
    failure::{Failure, Result},
    net::Certificates,
};

/// The certificate files of a client or a node.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Certificates and login")]
pub(super) struct CertificateOptions {
    /// The certificate to present, in PEM, including intermediate certificates. A node reloads it when the
    /// file changes
    #[arg(id = "tls-cert", long, env = "PROGRAM_TLS_CERT", value_name = "FILE", global = true)]
    pub certificate: Option<PathBuf>,
    /// The private key of --tls-cert, in PEM
    #[arg(id = "tls-key", long, env = "PROGRAM_TLS_KEY", value_name = "FILE", global = true)]
    pub key: Option<PathBuf>,
    /// The certificate authorities (CAs) to trust, in PEM
    #[arg(id = "tls-ca", long, env = "PROGRAM_TLS_CA", value_name = "FILE", global = true)]
    pub authorities: Option<PathBuf>,
}

/// Loads the certificates that the global `flags` name, if any.
pub(super) fn certificates(flags: &ArgMatches) -> Result<Option<Certificates>> {
    CertificateOptions::from_arg_matches(flags).map_err(Failure::usage)?.load()
}

impl CertificateOptions {
    fn load(&self) -> Result<Option<Certificates>> {
        let pair = match (&self.certificate, &self.key) {
            (None, None) if self.authorities.is_none() => return Ok(None),
            (Some(_), None) => return Err(Failure::usage("--tls-cert needs --tls-key, its private key")),
            (None, Some(_)) => return Err(Failure::usage("--tls-key needs --tls-cert, its certificate")),
            _ => self.certificate.clone().zip(self.key.clone()),
        };
        let certificates = Certificates::from_files(pair, self.authorities.clone());
        certificates.map(Some).map_err(Failure::usage)
    }
}
