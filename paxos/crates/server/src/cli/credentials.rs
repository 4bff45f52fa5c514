//! The certificates and the password, which every subcommand accepts.

use std::path::PathBuf;

use clap::Args;

use crate::{
    admin::Http,
    common::{
        Program,
        cli::credentials::{CertificateOptions, read_password},
        failure::Result,
        net::Secret,
    },
};

#[derive(Clone, Debug, Args)]
pub(super) struct Credentials {
    #[command(flatten)]
    certificates: CertificateOptions,
    /// A file whose first line is the administrator's password, the same on all nodes
    #[arg(long, env = "PROGRAM_PASSWORD_FILE", value_name = "FILE", global = true)]
    password_file: Option<PathBuf>,
}

impl Credentials {
    pub(super) fn load(&self, program: Program) -> Result<Http> {
        // There is no flag for the password itself, which would be visible in `ps`.
        let in_variable =
            std::env::var(program.variable("password")).ok().filter(|it| !it.is_empty()).map(Secret);
        let password = self.password_file.as_deref().map(read_password).transpose()?.or(in_variable);
        Ok(Http { program, password, certificates: self.certificates.load()? })
    }
}
