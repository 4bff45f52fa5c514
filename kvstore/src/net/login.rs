//! The user and password with which this process logs in to servers.

use std::sync::OnceLock;

use paxos_server::Secret;

/// The built-in user of the nodes' password. A node joins and is rebuilt as this user, whatever `default` may do.
pub(crate) const NODE_USER: &str = "(node)";

/// A user and its password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The user's name.
    pub user: String,
    /// The password.
    pub secret: Secret,
}

impl Login {
    /// Whether this is the `default` user without a password, which needs no `AUTH`.
    pub(super) fn is_anonymous(&self) -> bool {
        self.user == "default" && self.secret.0.is_empty()
    }
}

static DEFAULT_LOGIN: OnceLock<Login> = OnceLock::new();

pub(crate) fn default_login() -> Option<&'static Login> {
    DEFAULT_LOGIN.get()
}

/// Sets the login for addresses that contain none. A node uses it to log in to other nodes. Only the first
/// call in a process has an effect.
pub fn install_login(login: Login) {
    let _ = DEFAULT_LOGIN.set(login);
}

/// A malformed login in a URL. The messages never quote it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UrlError {
    #[error("a login needs a URL scheme; write redis://user:password@host:port")]
    NoScheme,
    #[error("write user:password or :password before the @")]
    NoPassword,
    #[error("a % in a login must be followed by two hexadecimal digits, as in %40 for @")]
    Escape,
}

/// Splits `redis://user:password@host:port` into the URL without the login, and the login.
pub(crate) fn split_login(address: &str) -> Result<(String, Option<Login>), UrlError> {
    let Some((login, authority)) = address.rsplit_once('@') else {
        return Ok((address.to_owned(), None));
    };
    let (scheme, login) = login.split_once("://").ok_or(UrlError::NoScheme)?;
    let (user, secret) = login.split_once(':').ok_or(UrlError::NoPassword)?;
    let (user, secret) = percent_decode(user).zip(percent_decode(secret)).ok_or(UrlError::Escape)?;
    let user = if user.is_empty() { "default".into() } else { user };
    Ok((format!("{scheme}://{authority}"), Some(Login { user, secret: Secret(secret) })))
}

fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_split_from_an_address() {
        let login =
            |user: &str, secret: &str| Some(Login { user: user.into(), secret: Secret(secret.into()) });
        for (address, url, expected) in [
            ("db1:6379", "db1:6379", None),
            ("rediss://db1:6379", "rediss://db1:6379", None),
            ("redis://:s%40%3a@db1:6379", "redis://db1:6379", login("default", "s@:")),
            ("rediss://ann:a@b@db1:6379", "rediss://db1:6379", login("ann", "a@b")),
        ] {
            assert_eq!(split_login(address), Ok((url.to_owned(), expected)), "{address}");
        }
        for (address, error) in [
            ("ann:secret@db1:6379", UrlError::NoScheme),
            ("redis://ann@db1:6379", UrlError::NoPassword),
            ("redis://a:%4@db1:1", UrlError::Escape),
            ("redis://a:%zz@db1:1", UrlError::Escape),
        ] {
            assert_eq!(split_login(address), Err(error));
        }
    }
}
