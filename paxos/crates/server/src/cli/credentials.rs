//! Certificates and passwords on the command line.

use std::{
    env,
    path::{Path, PathBuf},
};

use clap::{ArgMatches, Args, FromArgMatches as _};

use super::restart;
use crate::{
    failure::{Failure, Result},
    net::{Certificates, Secret},
    program::Program,
};

pub(super) const PASSWORD_FLAG: &str = "--password-file";
pub(super) const MONITOR_PASSWORD_FLAG: &str = "--monitor-password-file";

/// Reads the password from the `file` of `--password-file`, or else from `PROGRAM_PASSWORD` unless that is
/// empty. Both have the format of [`Secret::from_file`]. Call it only once, because the file may be a pipe.
pub fn read_password(program: Program, file: Option<&Path>) -> Result<Option<Secret>> {
    if let Some(file) = file {
        return read_file(PASSWORD_FLAG, file).map(Some);
    }
    // There is no flag for the password itself, which would be visible in `ps`.
    let variable = program.variable("password");
    let Some(value) = env::var_os(&variable).filter(|value| !value.is_empty()) else { return Ok(None) };
    Secret::read(variable.as_ref(), value.as_encoded_bytes()).map(Some).map_err(Failure::usage)
}

/// Like [`read_password`], for the `file` of `--monitor-password-file`. No variable holds that password.
pub fn read_monitor_password(file: Option<&Path>) -> Result<Option<Secret>> {
    file.map(|file| read_file(MONITOR_PASSWORD_FLAG, file)).transpose()
}

fn read_file(flag: &str, file: &Path) -> Result<Secret> {
    let secret = Secret::from_file(restart::inherited_file(flag).as_deref().unwrap_or(file));
    secret.map_err(|error| Failure::usage(format!("{flag} {error}")))
}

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
