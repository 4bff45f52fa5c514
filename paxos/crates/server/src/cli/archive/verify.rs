//! `archive verify`: replays an archive in a temporary directory, and compares the digests.

use std::{
    fs::Permissions,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use paxos::internal::tasks::spawn_blocking;
use serde_json::json;

use super::options::SourceOptions;
use crate::{
    archive,
    archive::{Catalog, History, Object, Shortfall, Target},
    backup::BackupFormat,
    cli::options::OutputFormat,
    failure::{Exit, Failure, Result},
    platform::{Progress, Startup},
    program::Program,
    restore::{Archive, Machines, OpenedBy, Replay, Replayed, RestorePoint, Scrutiny, format_time},
    terminal::{Table, block_on, print, print_json, print_line, unless_interrupted},
};

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Args)]
pub(crate) struct VerifyOptions {
    #[command(flatten)]
    source: SourceOptions,
    /// Replay only what 'serve --restore-to POINT' would, such as latest [default: every base and every slot]
    #[arg(long, value_name = "POINT")]
    to: Option<RestorePoint>,
    /// Where to keep state that is on disk meanwhile [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    scratch_dir: Option<PathBuf>,
}

#[derive(Default)]
struct Findings {
    replayed: Vec<Replayed>,
    /// The gaps that the cluster itself has reported, and what a restore would warn about.
    notes: Vec<String>,
    errors: Vec<String>,
}

pub(crate) fn run(program: Program, options: &VerifyOptions, format: Arc<dyn BackupFormat>) -> Result {
    block_on(verify(program, options, format))
}

async fn verify(program: Program, options: &VerifyOptions, format: Arc<dyn BackupFormat>) -> Result {
    let VerifyOptions { source, to, scratch_dir } = options.clone();
    let history = source.open(program)?;
    let parent = scratch_dir.unwrap_or_else(std::env::temp_dir);
    let scratch = tempfile::Builder::new()
        .prefix(&format!("{program}-verify-"))
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(&parent)
        .with_context(|| format!("cannot write to {}; choose another --scratch-dir", parent.display()))?;
    let directory = scratch.path().to_owned();
    let work = move || Findings::of(history, to.as_ref(), &mut OpenedBy(format.machines(&directory)?));
    let findings =
        unless_interrupted(async { Ok(spawn_blocking(work).await.map_err(Failure::error)??) }).await?;
    match source.output {
        OutputFormat::Json => findings.print_json(),
        OutputFormat::Table => findings.print_table(),
    }
    if findings.errors.is_empty() {
        return Ok(Exit::Ok);
    }
    Err(Failure::error("parts of the archive cannot be restored; check a specific point with --to"))
}

impl Findings {
    fn of(history: History, to: Option<&RestorePoint>, machines: &mut impl Machines) -> anyhow::Result<Self> {
        let mut findings = Self::default();
        if let Some(point) = to {
            let mut restore = Archive::plan(history.clone(), point)?;
            restore.scrutiny = Scrutiny::Verify;
            findings
                .replayed
                .extend(restore.run(machines, &Startup::default(), |_| true)?.iter().map(|(_, it)| it));
            findings.add_shortfalls(&history, &restore.shortfalls)?;
        } else {
            let catalogs = history.catalogs()?;
            let shortfalls = Shortfall::all(&history, &catalogs)?;
            for catalog in &catalogs {
                findings.check_group(&history, catalog, machines)?;
            }
            findings.add_shortfalls(&history, &shortfalls)?;
        }
        findings.notes.extend(findings.replayed.iter().flat_map(Replayed::caveats));
        Ok(findings)
    }

    /// Gives the uploads of a running cluster time to arrive.
    fn add_shortfalls(&mut self, history: &History, shortfalls: &[Shortfall]) -> anyhow::Result<()> {
        let deadline = Instant::now() + UPLOAD_TIMEOUT;
        for shortfall in shortfalls {
            while shortfall.is_overdue && Instant::now() < deadline && shortfall.persists(history)? {
                thread::sleep(POLL_INTERVAL);
            }
            if shortfall.persists(history)? {
                if shortfall.is_overdue { &mut self.errors } else { &mut self.notes }
                    .push(shortfall.to_string());
            }
        }
        Ok(())
    }

    /// Fails if the store is unreachable, which says nothing about the archive.
    fn check_group(
        &mut self,
        history: &History,
        catalog: &Catalog,
        machines: &mut impl Machines,
    ) -> anyhow::Result<()> {
        let group = catalog.group;
        if catalog.bases.is_empty() {
            self.errors.push(format!("group {group} has no base"));
        }
        self.notes.extend(
            archive::Anachronism::listed(history, group, &catalog.segments).map(|found| found.to_string()),
        );
        for gap in catalog.gaps() {
            let slots = format!("group {group}: slots {} to {}", gap.first, gap.last);
            if gap.is_recorded {
                self.notes.push(format!("{slots} were never archived"));
            } else {
                self.errors.push(format!("{slots} are missing"));
            }
        }
        for base in &catalog.bases {
            match self.check_base(history, catalog, base, machines) {
                Ok(replayed) => self.replayed.push(replayed),
                Err(error) if error.downcast_ref().is_some_and(archive::Error::is_of_store) => {
                    return Err(error);
                }
                Err(error) => self.errors.push(format!("group {group}, from slot {}: {error:#}", base.last)),
            }
        }
        Ok(())
    }

    /// Replays from `base` to the next one, or to the end of its range.
    fn check_base(
        &self,
        history: &History,
        catalog: &Catalog,
        base: &Object,
        machines: &mut impl Machines,
    ) -> anyhow::Result<Replayed> {
        let group = catalog.group;
        let slot = base.last;
        let startup = Startup::default();
        let ends = catalog.ranges().into_iter().map(|range| range.last).filter(|last| *last >= slot);
        let end = catalog.bases.iter().map(|next| next.last).filter(|next| *next > slot).chain(ends).min();
        let plan = catalog.plan_from(base, Target::Slot(end.unwrap_or(slot)))?;
        let mut progress = Progress::begin(&startup, "verifying", plan.bytes());
        let mut replay = Replay::start(history, &plan, machines, Scrutiny::Verify, &mut progress)?;
        if let Some(before) = self.replayed.last().filter(|it| (it.group, it.slot) == (group, slot)) {
            ensure!(
                before.may_differ() || before.disputed.is_some() || replay.digest()? == before.digest,
                "the base differs from the replay of the log before it"
            );
        }
        replay.follow(history, &plan, None, &mut progress)?;
        let (_, replayed) = replay.finish()?;
        let is_newest = catalog.bases.last() == Some(base);
        // Like a gap that the cluster has recorded, a dispute that a later base has settled is only noted.
        if is_newest || replayed.disputed.is_none() {
            replayed.ensure_matches()?;
        }
        if is_newest && !catalog.disputes.are_settled_by(base) {
            replayed.ensure_undisputed()?;
        }
        if let Some(difference) = replayed.overruled {
            bail!(
                "{difference}; later digests match, so only the points up to the next of them are affected"
            );
        }
        Ok(replayed)
    }

    fn print_json(&self) {
        let replayed = self.replayed.iter().map(|it| {
            json!({
                "group": it.group.0, "base": it.base.0, "slot": it.slot.0, "time": it.time,
                "commands": it.commands, "matched": it.matched, "digest": it.digest.map(hex),
            })
        });
        print_json(
            &json!({ "replayed": replayed.collect::<Vec<_>>(), "notes": self.notes, "errors": self.errors }),
        );
    }

    fn print_table(&self) {
        let mut table = Table::new(&["GROUP", "BASE", "SLOT", "COMMANDS", "TIME", "DIGEST"]);
        for it in &self.replayed {
            let numbers = [it.group.0.into(), it.base.0, it.slot.0, it.commands].map(|it| it.to_string());
            table.row(numbers.into_iter().chain([format_time(it.time), it.digest.map_or("-".into(), hex)]));
        }
        print(table);
        self.notes.iter().for_each(|note| print_line!("note: {note}"));
        self.errors.iter().for_each(|error| print_line!("error: {error}"));
        match self.replayed.iter().map(|it| it.matched).sum::<u64>() {
            _ if !self.errors.is_empty() => {}
            _ if self.replayed.iter().any(|it| it.may_differ() || it.disputed.is_some()) => {
                print_line!("The archive can be restored, but see the notes on its results.");
            }
            0 => print_line!("The replay succeeded, but there are no digests to compare."),
            matched => print_line!("The replay matches all recorded digests ({matched})."),
        }
    }
}

fn hex(digest: u64) -> String {
    format!("{digest:016x}")
}
