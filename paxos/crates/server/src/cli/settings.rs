//! The settings of `serve`, before they are parsed.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
};

use crate::program::Program;

/// The command line, completed from the configuration file and the `PROGRAM_DEFAULT_` variables.
#[derive(Debug)]
pub struct Settings {
    pub(super) program: Program,
    pub(super) arguments: Vec<OsString>,
    /// Warnings to log once logging is set up. They name settings but omit values, which may be secret.
    pub(super) warnings: Vec<String>,
    /// Where each appended argument came from, by the setting's name.
    pub(super) sources: BTreeMap<String, String>,
}

impl Settings {
    pub(super) fn append(&mut self, name: &str, argument: Option<OsString>, source: &str) {
        self.arguments.extend(argument);
        self.sources.insert(name.to_owned(), source.to_owned());
    }

    /// Whether the setting has a value; for a switch, whether it is on.
    pub fn is_set(&self, name: &str) -> bool {
        self.arguments.iter().any(|argument| is_flag(argument, name))
            || variable(self.program, name).is_some_and(|value| value != "false")
    }

    /// The value of a setting, from any source but the built-in default.
    pub fn value(&self, name: &str) -> Option<OsString> {
        flag(&self.arguments, name).or_else(|| variable(self.program, name))
    }
}

/// The value of `PROGRAM_<NAME>`.
pub(super) fn variable(program: Program, name: &str) -> Option<OsString> {
    std::env::var_os(program.variable(name))
}

pub(super) fn is_flag(given: &OsStr, name: &str) -> bool {
    let given = given.to_string_lossy();
    given.strip_prefix("--").is_some_and(|given| given.split('=').next() == Some(name))
}

pub(super) fn flag(given: &[OsString], name: &str) -> Option<OsString> {
    let mut rest = given.iter().skip_while(|given| !is_flag(given, name));
    match rest.next()?.to_string_lossy().split_once('=') {
        Some((_, value)) => Some(value.into()),
        None => rest.next().cloned(),
    }
}
