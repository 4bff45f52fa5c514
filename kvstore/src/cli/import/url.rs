//! The URL of a source, in the forms that Redis' client libraries accept.

use std::fmt;

use anyhow::{Result, bail, ensure};

use crate::net::{Login, is_address, split_login};

const DEFAULT_PORT: u16 = 6379;

/// A running server. `Display` omits the login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) is_tls: bool,
    /// `host:port`.
    pub(super) address: String,
    pub(super) login: Option<Login>,
    /// Whether the URL selects a database.
    pub(super) has_database: bool,
}

impl Url {
    /// Parses `scheme://[[user:]password@]host[:port][/database][?options]`. Errors never quote the input,
    /// which may contain a password.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let mut is_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => bail!("unsupported scheme; expected redis://, rediss://, valkey:// or valkeys://"),
        };
        let (userinfo, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        ensure!(!userinfo.contains("password="), "write @ as %40 in the password option");
        // As in `redis-cli`, a single word is the password.
        let (mut user, mut password) = userinfo.split_once(':').unwrap_or(("", userinfo));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
        let database = database.trim_end_matches('/');
        ensure!(database.bytes().all(|byte| byte.is_ascii_digit()), "the path must be a database number");
        let mut has_database = !database.is_empty();
        // Other options tune a client library, and do not apply here.
        for (name, value) in query.split('&').filter_map(|option| option.split_once('=')) {
            match name {
                "username" => user = value,
                "password" => password = value,
                "db" => has_database = true,
                "ssl" | "tls" => is_tls |= value.eq_ignore_ascii_case("true"),
                _ => {}
            }
        }

        let has_port = host.contains(':') && !host.ends_with(']');
        let address = if has_port { host.to_owned() } else { format!("{host}:{DEFAULT_PORT}") };
        ensure!(
            is_address(&address) && !address.contains(','),
            "expected one host or host:port; for a Redis Cluster, any node will do"
        );
        let login = if user.is_empty() && password.is_empty() {
            None
        } else {
            split_login(&format!("redis://{user}:{password}@"))?.1
        };
        Ok(Self { is_tls, address, login, has_database })
    }

    /// Another server of the same deployment.
    pub(super) fn with_host(&self, host: &str, port: &str) -> Self {
        let is_ipv6 = host.contains(':') && !host.starts_with('[');
        let address = if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        Self { address, ..self.clone() }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_tls { "rediss" } else { "redis" }, self.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_as_client_libraries_write_them() {
        for (text, shown, login, has_database) in [
            ("redis://db", "redis://db:6379", None, false),
            ("REDIS://db:7000/", "redis://db:7000", None, false),
            ("valkeys://[::1]/0", "rediss://[::1]:6379", None, true),
            ("redis://secret@[::1]:7000/3", "redis://[::1]:7000", Some(("default", "secret")), true),
            ("rediss://ann:a%40/b?@db?timeout=5", "rediss://db:6379", Some(("ann", "a@/b?")), false),
            ("redis://db?db=2&password=p%21&ssl=True", "rediss://db:6379", Some(("default", "p!")), true),
        ] {
            let url = Url::parse(text).unwrap();
            let found = url.login.as_ref().map(|login| (login.user.as_str(), login.secret.0.as_str()));
            assert_eq!((url.to_string().as_str(), found, url.has_database), (shown, login, has_database));
        }
    }

    #[test]
    fn errors_do_not_reveal_the_password() {
        for text in [
            "http://:hunter2@db",
            "redis://:hunter2@",
            "redis://:hunter2",
            "redis://:hunter2@a:1,b:2",
            "redis://:hunter2@db/zero",
            "redis://:hunter2%@db",
            "redis://db?password=a@hunter2",
        ] {
            assert!(!Url::parse(text).unwrap_err().to_string().contains("hunter2"), "{text}");
        }
    }
}
