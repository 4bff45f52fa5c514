//! Exit codes, and the one-line errors that end the program.

use std::{fmt::Display, process::ExitCode};

use crate::net::{CallError, ErrorCode};

/// The outcome of a subcommand, or of a part of one.
pub(super) type Result<T = Exit, E = Failure> = std::result::Result<T, E>;

/// The exit status of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// 0: success.
    Ok,
    /// 1: any other failure.
    Error,
    /// 2: the command line or the configuration is invalid.
    Usage,
    /// 3: the key does not exist, or does not have the expected value.
    NotFound,
    /// 4: there is no quorum, and nothing was changed.
    NoQuorum,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// An error that ends the program: a one-line message and an exit status.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Failure {
    pub(super) exit: Exit,
    pub(super) text: String,
}

impl Failure {
    pub(super) fn new(exit: Exit, text: impl Display) -> Self {
        Self { exit, text: text.to_string() }
    }

    pub(super) fn error(text: impl Display) -> Self {
        Self::new(Exit::Error, text)
    }

    pub(super) fn usage(text: impl Display) -> Self {
        Self::new(Exit::Usage, text)
    }
}

impl From<crate::node::Error> for Failure {
    fn from(error: crate::node::Error) -> Self {
        Self::new(if error.is_invalid_config() { Exit::Usage } else { Exit::Error }, error)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::error(format_args!("{error:#}"))
    }
}

/// The message of `error`, with advice if it concerns the login.
pub(super) fn explain(error: &CallError) -> String {
    let advice = match error.code() {
        Some(ErrorCode::NoAuth) => "set --password-file FILE or KVSTORE_PASSWORD, and --user if needed",
        Some(ErrorCode::WrongPass) => "check --user, and --password-file or KVSTORE_PASSWORD",
        _ => return error.to_string(),
    };
    format!("{}: {advice}", error.to_string().trim_end_matches('.'))
}

/// clap's message and tips on one line, without the usage.
pub(super) fn in_one_line(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let lines = text.lines().map(str::trim).take_while(|line| !line.starts_with("Usage:"));
    let mut joined = String::new();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with("For more")) {
        if !joined.is_empty() {
            joined.push_str(if line.starts_with("tip:") { "; " } else { " " });
        }
        joined.push_str(line.strip_prefix("error: ").unwrap_or(line));
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_errors_name_the_flags_to_check() {
        let explain_reply = |reply: &str| explain(&CallError::Reply(reply.into()));
        let text = explain_reply("NOAUTH Authentication required.");
        assert!(text.starts_with("NOAUTH Authentication required: set --password-file FILE"), "{text}");
        assert!(explain_reply("WRONGPASS invalid.").contains("check --user"));
        assert_eq!(explain_reply("ERR no such key NOAUTH ."), "ERR no such key NOAUTH .");
    }
}
