//! Output: lines, tables and progress bars.

use std::{
    fmt::{self, Write as _},
    io::{self, Write as _},
    sync::OnceLock,
    time::Duration,
};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::output::Output;

/// Set by long-running subcommands, which must not block on standard output.
static QUEUE: OnceLock<Output> = OnceLock::new();
/// The first error while writing to standard output.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// From now on, output is queued, and dropped if the reader falls behind.
pub(super) fn stop_blocking() {
    QUEUE.get_or_init(|| Output::start(rustix::stdio::stdout()));
}

/// Whether the reader of standard output has exited, as with `| head`.
pub(super) fn reader_is_gone() -> bool {
    QUEUE.get().is_some_and(Output::reader_is_gone)
}

/// Waits up to `limit` for queued output. Returns the first write error, unless the reader has exited.
pub(super) fn finish(limit: Duration) -> Option<&'static io::Error> {
    if let Some(queue) = QUEUE.get() {
        queue.flush(limit);
    }
    FAILURE.get().filter(|error| error.kind() != io::ErrorKind::BrokenPipe)
}

/// Prints to standard output.
pub(super) fn print(text: fmt::Arguments<'_>) {
    print_bytes(text.to_string().as_bytes());
}

/// Prints raw bytes to standard output.
pub(super) fn print_bytes(bytes: &[u8]) {
    if let Some(queue) = QUEUE.get() {
        return queue.write(bytes);
    }
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(bytes).and_then(|()| out.flush()) {
        let _ = FAILURE.set(error);
    }
}

/// Prints a line to standard output.
macro_rules! print_line {
    ($($text:tt)*) => {
        $crate::cli::terminal::print(format_args!("{}\n", format_args!($($text)*)))
    };
}

pub(super) use print_line;

/// Prints a line to standard error.
macro_rules! eprint_line {
    ($($text:tt)*) => {
        $crate::output::errors().write(format!("{}\n", format_args!($($text)*)).as_bytes())
    };
}

pub(super) use eprint_line;

/// A table with aligned columns.
#[derive(Debug)]
pub(super) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(super) fn new(titles: &[&str]) -> Self {
        Self { rows: vec![titles.iter().map(|title| (*title).to_owned()).collect()] }
    }

    pub(super) fn row(&mut self, cells: impl IntoIterator<Item = impl Into<String>>) {
        self.rows.push(cells.into_iter().map(Into::into).collect());
    }

    pub(super) fn render(&self) -> String {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            self.rows
                .iter()
                .filter_map(|row| row.get(column))
                .map(|cell| cell.chars().count())
                .max()
                .unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut text = String::new();
        for row in &self.rows {
            let mut line = String::new();
            for (cell, width) in row.iter().zip(&widths) {
                let _ = write!(line, "{cell:width$}  ");
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }
}

/// Breaks `text` at spaces into lines of at most `width` bytes. A longer word gets its own line.
pub(super) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is a first line");
        if !line.is_empty() && line.len() + word.len() >= width {
            lines.push(word.to_owned());
        } else {
            line.push_str(if line.is_empty() { "" } else { " " });
            line.push_str(word);
        }
    }
    lines
}

/// A progress bar on standard error. It is hidden unless that is a terminal, and cleared when dropped.
pub(super) fn progress_bar(total_bytes: u64) -> ProgressBar {
    let style =
        ProgressStyle::with_template("[{bar:40}] {percent:>3}%  {bytes}").expect("the template is valid");
    ProgressBar::new(total_bytes).with_style(style.progress_chars("# ")).with_finish(ProgressFinish::AndClear)
}
