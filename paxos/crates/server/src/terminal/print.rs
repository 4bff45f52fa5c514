//! Output: lines, tables and progress bars.

use std::{
    fmt,
    io::{self, Write as _},
    sync::OnceLock,
    time::Duration,
};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::output::Output;

/// Set by long-running subcommands, which must not block on standard output.
static QUEUE: OnceLock<Output> = OnceLock::new();
/// The first error while writing to standard output.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// From now on, output is queued, and dropped if the reader falls behind.
pub(crate) fn stop_blocking() {
    QUEUE.get_or_init(|| Output::start(rustix::stdio::stdout()));
}

/// Whether the reader of standard output has exited, as with `| head`.
pub(crate) fn reader_is_gone() -> bool {
    QUEUE.get().is_some_and(Output::reader_is_gone)
}

/// Whether a write to standard output has failed, so that producing more is pointless.
pub(crate) fn has_failed() -> bool {
    FAILURE.get().is_some()
}

/// Waits up to `limit` for queued output. Returns the first write error, unless the reader has exited.
pub(crate) fn finish(limit: Duration) -> Option<&'static io::Error> {
    if let Some(queue) = QUEUE.get() {
        queue.flush(limit);
    }
    FAILURE.get().filter(|error| error.kind() != io::ErrorKind::BrokenPipe)
}

/// Writes to standard output.
pub fn print(text: impl fmt::Display) {
    print_bytes(text.to_string().as_bytes());
}

/// Like [`print()`], for bytes that need not be text.
pub fn print_bytes(bytes: &[u8]) {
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
        $crate::terminal::print(format_args!("{}\n", format_args!($($text)*)))
    };
}

/// Prints a line to standard error.
macro_rules! eprint_line {
    ($($text:tt)*) => {
        $crate::terminal::errors().write(format!("{}\n", format_args!($($text)*)).as_bytes())
    };
}

pub(crate) use eprint_line;
pub(crate) use print_line;

/// Prints `value` as one line of JSON.
pub fn print_json(value: &impl serde::Serialize) {
    print_line!("{}", serde_json::to_string(value).expect("results have only string keys"));
}

/// A table with aligned columns.
#[derive(Debug)]
pub struct Table(Vec<Vec<String>>);

impl Table {
    /// A table with these column titles.
    pub fn new(titles: &[&str]) -> Self {
        Self(vec![titles.iter().map(|title| (*title).to_owned()).collect()])
    }

    /// Appends a row, which may have fewer cells than there are columns.
    pub fn row(&mut self, cells: impl IntoIterator<Item = impl Into<String>>) {
        self.0.push(cells.into_iter().map(Into::into).collect());
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cells = |column: usize| self.0.iter().filter_map(move |row| row.get(column));
        let widths: Vec<usize> =
            (0..).map_while(|at| cells(at).map(|cell| cell.chars().count()).max()).collect();
        self.0.iter().try_for_each(|row| {
            let padded = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
            writeln!(f, "{}", padded.collect::<Vec<_>>().join("  ").trim_end())
        })
    }
}

/// Breaks `text` at spaces into lines of at most `width` bytes. A longer word gets its own line.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut().filter(|line| line.len() + word.len() < width) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

/// A progress bar on standard error. It is hidden unless that is a terminal, and cleared when dropped.
pub(crate) fn progress_bar(total_bytes: u64) -> ProgressBar {
    let style =
        ProgressStyle::with_template("[{bar:40}] {percent:>3}%  {bytes}").expect("the template is valid");
    ProgressBar::new(total_bytes).with_style(style.progress_chars("# ")).with_finish(ProgressFinish::AndClear)
}

/// Shows how much of `total_bytes` has been written to `to`, if standard error is a terminal.
pub fn with_progress<W: io::Write>(total_bytes: u64, to: W) -> impl io::Write + use<W> {
    progress_bar(total_bytes).wrap_write(to)
}

/// Formats a Unix time in milliseconds, as in `2026-12-20 03:15:23 UTC`.
pub fn utc(milliseconds: u64) -> String {
    let Ok(time) = time::UtcDateTime::from_unix_timestamp((milliseconds / 1_000).cast_signed()) else {
        return "an invalid time".into();
    };
    format!("{} {:02}:{:02}:{:02} UTC", time.date(), time.hour(), time.minute(), time.second())
}

/// Like [`utc`], as in `2026-12-20 03:15:23.042 UTC`.
pub(crate) fn utc_millis(milliseconds: u64) -> String {
    utc(milliseconds).replace(" UTC", &format!(".{:03} UTC", milliseconds % 1_000))
}

pub(crate) fn or_dash(number: Option<u64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_in_utc() {
        for (seconds, expected) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399, "2000-02-28 23:59:59 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (1_767_225_599, "2025-12-31 23:59:59 UTC"),
            (1_797_736_523, "2026-12-20 03:15:23 UTC"),
        ] {
            assert_eq!(utc(seconds * 1_000 + 999), expected);
        }
    }
}
