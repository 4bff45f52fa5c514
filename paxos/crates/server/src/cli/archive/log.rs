//! `archive log`: lists archived commands, each with the point just before it.

use std::collections::BTreeMap;

use clap::Args;
use paxos::{ApplyCommand, GroupId, Slot};
use serde_json::json;

use super::options::SourceOptions;
use crate::{
    archive,
    archive::{Catalog, Entries, Entry, History, Range, Target},
    cli::options::OutputFormat,
    failure::{Exit, Failure, Result},
    program::Program,
    restore::{Position, RestorePoint, format_time, parse_any_time},
    terminal::{eprint_line, has_failed, print_json, print_line},
};

#[derive(Clone, Debug, Args)]
pub(crate) struct LogOptions {
    #[command(flatten)]
    source: SourceOptions,
    /// Omit commands before this time, such as 2026-12-20T03:15:00Z, or 1h for an hour ago
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_any_time)]
    since: Option<u64>,
    /// Omit commands after this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_any_time)]
    until: Option<u64>,
}

struct Search<'a, F> {
    options: &'a LogOptions,
    describe: F,
    /// The position before each group's first match.
    first: BTreeMap<GroupId, Position>,
}

/// `describe` returns a line for each part of a command that the user is looking for.
pub(crate) fn run(
    program: Program,
    options: &LogOptions,
    describe: &dyn Fn(&ApplyCommand) -> Vec<String>,
) -> Result {
    let history = options.source.open(program)?;
    let mut search = Search { options, describe, first: BTreeMap::new() };
    let mut is_complete = true;
    for catalog in history.catalogs()? {
        for gap in catalog.gaps() {
            eprint_line!(
                "note: slots {} to {} of group {} are not in the archive",
                gap.first,
                gap.last,
                catalog.group
            );
        }
        for range in catalog.ranges() {
            match search.scan(&history, &catalog, &range) {
                Err(error) if error.is_loss() => {
                    eprint_line!("note: {error}");
                    is_complete = false;
                }
                scanned => scanned?,
            }
        }
    }
    if !is_complete {
        return Err(Failure::error(
            "the list is incomplete; avoid unreadable objects with --since or --until",
        ));
    }
    if search.first.is_empty() {
        return Err(Failure::new(Exit::NotFound, "no archived command matches"));
    }
    if matches!(options.source.output, OutputFormat::Table) {
        let history = options.source.history.as_ref().map(|id| format!("--restore-history {id} "));
        print_line!(
            "\nTo restore the state before all of these: {}--restore-to {}",
            history.unwrap_or_default(),
            RestorePoint::at(search.first)
        );
    }
    Ok(Exit::Ok)
}

impl<F: Fn(&ApplyCommand) -> Vec<String>> Search<'_, F> {
    fn scan(&mut self, history: &History, catalog: &Catalog, range: &Range) -> Result<(), archive::Error> {
        let since = self.options.since.unwrap_or(0);
        let until = self.options.until.unwrap_or(u64::MAX);
        // No state is needed, so the end of a segment is as good a start as a base.
        let segments =
            catalog.segments.iter().filter(|segment| (range.first..=range.last).contains(&segment.last));
        let base = catalog.bases.iter().find(|base| base.last == range.first);
        let start = segments.take_while(|segment| segment.time < since).last().or(base);
        let Some(start) = start.filter(|start| start.time <= until) else { return Ok(()) };
        for entry in Entries::new(history, &catalog.plan_from(start, Target::Slot(range.last))?) {
            let entry = entry?;
            if entry.time > until || has_failed() {
                break;
            }
            if entry.time >= since {
                self.print_matches(catalog.group, &entry);
            }
        }
        Ok(())
    }

    fn print_matches(&mut self, group: GroupId, Entry { slot, time, commands, .. }: &Entry) {
        for (index, command) in commands.iter().enumerate() {
            for text in (self.describe)(command) {
                let position = Position { slot: Slot(slot.0.saturating_sub(1)), commands: index };
                let before = format!("{group}:{position}");
                if matches!(self.options.source.output, OutputFormat::Json) {
                    print_json(
                        &json!({ "time": time, "group": group.0, "slot": slot.0, "before": before, "command": text }),
                    );
                } else {
                    if self.first.is_empty() {
                        print_row(["TIME", "GROUP", "SLOT", "POINT BEFORE", "COMMAND"]);
                    }
                    print_row([&format_time(*time), &group.to_string(), &slot.to_string(), &before, &text]);
                }
                self.first.entry(group).or_insert(position);
            }
        }
    }
}

/// The widths are fixed, because the list may be too long to hold in memory.
fn print_row([time, group, slot, before, command]: [&str; 5]) {
    print_line!("{time:24}  {group:5}  {slot:10}  {before:16}  {command}");
}
