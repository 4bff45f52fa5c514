//! As whom this program talks to servers.

use std::{path::PathBuf, sync::OnceLock};

use clap::Args;

use crate::input::Secret;

/// The variable that may hold the password itself. There is no flag for that: others would see it in the list of processes.
pub(crate) const VARIABLE: &str = "KVSTORE_PASSWORD";

/// Where a program has its name and password. A node logs in with its own password, at other nodes.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Certificates and login")]
pub struct LoginOptions {
    /// The user to log in as, with the password in --password-file or KVSTORE_PASSWORD [default: default]
    #[arg(id = "login_user", long = "user", env = "KVSTORE_USER", value_name = "NAME", global = true)]
    pub user: Option<String>,
    /// A file with the user's password in its first line
    #[arg(
        id = "password_file",
        long = "password-file",
        env = "KVSTORE_PASSWORD_FILE",
        value_name = "FILE",
        global = true
    )]
    pub password_file: Option<PathBuf>,
}

/// A user and the password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The name.
    pub user: String,
    /// The password.
    pub secret: Secret,
}

impl Login {
    /// Whether it is what every connection has from its start.
    pub(super) fn is_nobody(&self) -> bool {
        self.user == "default" && self.secret.0.is_empty()
    }
}

static OWN: OnceLock<Login> = OnceLock::new();

/// As whom this process logs in where an address says nothing else.
pub(super) fn own() -> Option<&'static Login> {
    OWN.get()
}

/// Tells this process as whom to log in, once; nothing if there is no password.
///
/// # Errors
///
/// The password cannot be read, or there is none for the user.
pub fn install(options: &LoginOptions) -> Result<(), String> {
    let secret = match &options.password_file {
        Some(file) => Secret::read(file).map_err(|why| format!("--password-file {why}"))?,
        None => Secret(std::env::var(VARIABLE).unwrap_or_default()),
    };
    match &options.user {
        Some(user) if secret.0.is_empty() => {
            return Err(format!("--user {user} needs a password, in --password-file or {VARIABLE}"));
        }
        _ if secret.0.is_empty() => {}
        user => _ = OWN.set(Login { user: user.clone().unwrap_or_else(|| "default".into()), secret }),
    }
    Ok(())
}

/// Takes the login out of an address, `redis://user:secret@host:port`, so that it is shown nowhere.
///
/// # Errors
///
/// What stands before the `@` is no login.
pub(crate) fn split(address: &str) -> Result<(String, Option<Login>), String> {
    let Some((login, place)) = address.rsplit_once('@') else {
        return Ok((address.to_owned(), None));
    };
    let (scheme, login) = login.split_once("://").ok_or("write redis://user:secret@host:port")?;
    let (user, secret) = login.split_once(':').ok_or("write user:secret before the @, or :secret")?;
    let [user, secret] = [decode(user)?, decode(secret)?];
    let user = if user.is_empty() { "default".into() } else { user };
    Ok((format!("{scheme}://{place}"), Some(Login { user, secret: Secret(secret) })))
}

/// `%40` is `@`, and so on.
fn decode(text: &str) -> Result<String, String> {
    let wrong = || "after a % in a login there are two hexadecimal digits, as in %40 for @".to_owned();
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).ok_or_else(wrong)?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| wrong())?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).map_err(|_| wrong())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_taken_out_of_an_address() {
        let login =
            |user: &str, secret: &str| Some(Login { user: user.into(), secret: Secret(secret.into()) });
        for (address, shown, expected) in [
            ("db1:6379", "db1:6379", None),
            ("rediss://db1:6379", "rediss://db1:6379", None),
            ("redis://:s%40%3a@db1:6379", "redis://db1:6379", login("default", "s@:")),
            ("rediss://ann:a@b@db1:6379", "rediss://db1:6379", login("ann", "a@b")),
        ] {
            assert_eq!(split(address), Ok((shown.to_owned(), expected)), "{address}");
        }
        for wrong in
            ["ann:secret@db1:6379", "redis://ann@db1:6379", "redis://a:%4@db1:1", "redis://a:%zz@db1:1"]
        {
            let why = split(wrong).unwrap_err();
            assert!(!why.contains("ann") && !why.contains("zz"), "{why}");
        }
    }
}
