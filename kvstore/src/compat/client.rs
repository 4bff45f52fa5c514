use std::path::Path;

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

#[doc(hidden)]
impl crate::net::Secret {
    pub fn read(file: &Path) -> Result<Self, String> {
        Self::from_file(file).map_err(|error| error.to_string())
    }
}
