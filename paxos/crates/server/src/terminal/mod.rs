//! What a subcommand needs from its process: output, files, signals and a runtime.
//!
//! Unlike `println!`, nothing here panics if the reader has exited. [`cli::main`](crate::cli::main) reports a failed
//! write in the exit status.

#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod arenas;
mod input;
mod new_file;
mod output;
mod print;
mod runtime;
mod scratch;
mod signals;

pub(crate) use self::{
    input::open_sized_input,
    new_file::{is_standard_output, scratch_directory},
    output::report_panics,
    print::{
        eprint_line, finish, has_failed, or_dash, print_line, progress_bar, reader_is_gone, stop_blocking,
        utc_millis,
    },
    runtime::block_on_threads,
    scratch::Scratch,
};
pub use self::{
    input::{open_input, refuse_compressed},
    new_file::NewFile,
    output::{Output, errors},
    print::{Table, print, print_bytes, print_json, utc, with_progress, wrap},
    runtime::block_on,
    signals::{Signals, unless_interrupted},
};
