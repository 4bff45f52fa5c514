//! The statements of a migration's script.

use super::ffi;

/// These configure a connection or a file, which the adapter does itself. Foreign keys are checked after the script.
const SKIPPED_PRAGMAS: [&str; 17] = [
    "analysis_limit",
    "auto_vacuum",
    "busy_timeout",
    "cache_size",
    "defer_foreign_keys",
    "encoding",
    "incremental_vacuum",
    "journal_mode",
    "journal_size_limit",
    "locking_mode",
    "mmap_size",
    "optimize",
    "page_size",
    "synchronous",
    "temp_store",
    "wal_autocheckpoint",
    "wal_checkpoint",
];
const SHOWN_CHARACTERS: usize = 100;

pub(super) struct Statement<'a> {
    /// Includes the comments before it.
    pub(super) sql: &'a str,
    /// The script up to it.
    before: &'a str,
}

/// Divides all of `script`.
pub(super) fn statements(script: &str) -> impl Iterator<Item = Statement<'_>> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let (before, rest) = script.split_at_checked(start).filter(|(_, rest)| !rest.is_empty())?;
        let mut candidates = rest.match_indices(';').filter_map(|(at, _)| rest.get(..=at));
        let sql = candidates.find(|sql| ffi::is_complete(sql)).unwrap_or(rest);
        start += sql.len();
        Some(Statement { sql, before })
    })
}

impl Statement<'_> {
    /// Whether the statement has no meaning in a migration, which is one transaction in a file that the adapter manages.
    pub(super) fn is_redundant(&self) -> bool {
        let code = self.code();
        // A comment can follow the last statement without a semicolon.
        let code = code
            .split_once("--")
            .filter(|(_, comment)| !comment.trim_end().contains('\n'))
            .map_or(code, |(code, _)| code);
        let words = code.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|word| !word.is_empty());
        let mut words = words.map(str::to_ascii_lowercase).filter(|word| word != "main");
        match (words.next().as_deref(), words.next().as_deref()) {
            (Some("begin"), None | Some("transaction" | "deferred" | "immediate" | "exclusive"))
            | (Some("commit" | "end"), None | Some("transaction"))
            | (Some("vacuum"), None) => words.all(|word| word == "transaction"),
            // After a missing semicolon, SQLite must get to report the syntax error.
            (Some("pragma"), Some(name)) => SKIPPED_PRAGMAS.contains(&name) && words.count() <= 2,
            _ => false,
        }
    }

    pub(super) fn describe(&self) -> String {
        let lines = |text: &str| text.matches('\n').count();
        let line = 1 + lines(self.before) + lines(self.sql) - lines(self.code());
        let start: String = one_line(self.code()).chars().take(SHOWN_CHARACTERS).collect();
        format!("line {line} (`{start}`)")
    }

    /// The statement without the comments before it.
    fn code(&self) -> &str {
        let mut rest = self.sql;
        loop {
            rest = rest.trim_start_matches(|it: char| it.is_whitespace() || it == '\u{feff}');
            let comment = [("--", "\n"), ("/*", "*/")]
                .into_iter()
                .find_map(|(open, close)| Some((rest.strip_prefix(open)?, close)));
            let Some((inside, close)) = comment else { return rest };
            rest = inside.split_once(close).map_or("", |(_, after)| after);
        }
    }
}

pub(super) fn one_line(sql: &str) -> String {
    sql.split(|it: char| it.is_whitespace() || it.is_control())
        .filter(|it| !it.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}
