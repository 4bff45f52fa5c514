//! Lines of output, and the helpers that several subcommands share.

use std::path::Path;

/// Prints a line to standard output.
macro_rules! print_line {
    ($($text:tt)*) => {
        paxos_server::internal::print(format_args!("{}\n", format_args!($($text)*)))
    };
}

/// Prints a line to standard error.
macro_rules! eprint_line {
    ($($text:tt)*) => {
        paxos_server::internal::errors().write(format!("{}\n", format_args!($($text)*)).as_bytes())
    };
}

pub(super) use eprint_line;
pub(super) use print_line;

pub(super) fn cannot_write(file: &Path) -> String {
    format!("cannot write {}", file.display())
}

pub(super) fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
