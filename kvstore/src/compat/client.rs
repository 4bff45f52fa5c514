pub use crate::{
    cli::credentials::LoginOptions,
    net::{
        Client, ClientError, Login,
        address::{redact as shown, with_host as beside, without_default_login as stranger},
        client::connect,
    },
    resp::write::command,
};

#[deprecated = "use `kvstore::net`"]
pub fn install(options: &LoginOptions) -> Result<(), String> {
    options.install().map_err(|error| error.to_string())
}
