//! `unlock`: gives an operator who can read a node's files a login with all permissions.

use std::path::PathBuf;

use clap::Args;
use paxos_server::{
    Exit, Failure,
    internal::{ClientOptions, LastStart, OutputFormat, print_bytes, print_json},
};

use super::request::call;
use crate::{
    net::with_login,
    program::Result,
    services::{acl::random_password, auth::OWNER_USER},
};

#[derive(Debug, Args)]
pub(super) struct UnlockOptions {
    /// The user, which is created if it does not exist
    name: String,
    /// The data directory of the running node that --endpoints names
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    client: ClientOptions,
}

pub(super) async fn run(UnlockOptions { name, data_dir, mut client }: UnlockOptions) -> Result {
    let secret = LastStart::read_secret(&data_dir)
        .map_err(|error| Failure::error(format!("cannot use {}: {error}", data_dir.display())))?;
    for endpoint in &mut client.endpoints {
        *endpoint = with_login(endpoint, OWNER_USER, &secret);
    }
    let password = random_password(128).map_err(Failure::error)?;
    let added = format!(">{password}");
    let command = ["ACL", "SETUSER", &name, "on", &added, "~*", "&*", "+@all"];
    match call(&client, &command.map(str::as_bytes)).await {
        Err(failure) if failure.text.contains("WRONGPASS") => {
            return Err(Failure::error(format!(
                "the node does not run on {}; pass only that directory's node as --endpoints",
                data_dir.display()
            )));
        }
        reply => reply?,
    };
    match client.output {
        OutputFormat::Table => print_bytes(format!("{password}\n").as_bytes()),
        OutputFormat::Json => print_json(&serde_json::json!({ "user": name, "password": password })),
    }
    Ok(Exit::Ok)
}
