//! The part of an engine's test suite that damages its files.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
};

use paxos::{
    ApplyCommand, Ballot, Chosen, Persistent, ProposalId, Slot, StateMachine,
    plugins::Plugins,
    typed::{decode_reply, encode_command, encode_query},
};

use crate::kv::{
    engine::EnginePlugin,
    fault::Fault,
    machine::KvMachine,
    selection::{Selection, engines},
    service::{KvService, Outcome},
    transaction::Transaction,
    view::{Table, View},
};

const ROWS: Table<u64, String> = Table::new("rows");
const KEYS: u64 = 120;
const COMMITS: u64 = 6;
const TRIALS: usize = 180;
const PAGE_BYTES: usize = 4096;

/// The value that commit `number` gives `key`, or `None` if it leaves it alone. All have one length, so that an old page fits
/// into the place of a new one.
#[expect(clippy::option_option, reason = "the inner `None` is a deletion")]
fn change(number: u64, key: u64) -> Option<Option<String>> {
    (number == 1 || (key + number).is_multiple_of(3))
        .then(|| (key % 7 != number).then(|| format!("{key:4}{number}").repeat(60)))
}

struct Rows;

impl KvService for Rows {
    type Command = u64;
    type Reply = ();
    type Rejection = ();
    /// One key, or all.
    type Query = Option<u64>;
    type Answer = Vec<(u64, String)>;

    fn apply(transaction: &mut Transaction, number: u64) -> Outcome<Self> {
        for key in 0..KEYS {
            match change(number, key) {
                Some(Some(value)) => transaction.put(ROWS, &key, &value)?,
                Some(None) => _ = transaction.delete(ROWS, &key)?,
                None => {}
            }
        }
        Ok(())
    }

    fn query(view: &View, key: Option<u64>) -> Result<Self::Answer, Fault> {
        let Some(key) = key else { return view.range(ROWS, ..).collect() };
        Ok(view.get(ROWS, &key)?.map(|value| (key, value)).into_iter().collect())
    }
}

/// The length and the pages that are not zero, of each file. A directory has neither.
type Image = BTreeMap<PathBuf, Option<(u64, BTreeMap<usize, Vec<u8>>)>>;

/// Flips bits, loses writes and misplaces pages. Each read must then fail or be right for the slot that the state reports, and a
/// scrub must find what a read does.
pub(super) fn sweep(plugin: &'static EnginePlugin) -> io::Result<()> {
    let selection = Selection { plugins: Plugins::default(), engine: Some(plugin), has_peers: false };
    let images = history(selection)?;
    let (last, earlier) = images.split_last().expect("there are commits");
    let mut random = fastrand::Rng::with_seed(0);
    for trial in 0..TRIALS {
        let mut image = last.clone();
        let what = damage(&mut image, earlier, trial, &mut random).expect("the engine has files");
        let directory = tempfile::tempdir()?;
        write(&image, directory.path())?;
        match selection.open::<Rows>(directory.path()) {
            Ok(machine) => check(machine, trial % 2 == 0, &what),
            // Another engine may be unable to tell damage from a later format.
            Err(error) => assert!(
                error.kind() == io::ErrorKind::InvalidData
                    || engines(Plugins::default()).all(|it| it.name != plugin.name),
                "after {what}, the error is not reported as damage: {error}"
            ),
        }
    }
    Ok(())
}

/// The files after each commit.
fn history(selection: Selection) -> io::Result<Vec<Image>> {
    let directory = tempfile::tempdir()?;
    let commit = |number| {
        let mut machine = selection.open::<Rows>(directory.path())?;
        let slot = Slot(number);
        let payload = encode_command(&number).map_err(io::Error::other)?;
        let commands = &[ApplyCommand { slot, ballot: Ballot::ZERO, id: ProposalId::default(), payload }];
        machine.apply(Chosen { upto: slot, commands }, &mut Vec::new()).map_err(io::Error::other)?;
        machine.checkpoint().map_err(io::Error::other)?.write_to(&mut io::sink())?;
        drop(machine);
        let mut image = Image::new();
        read(directory.path(), Path::new(""), &mut image).map(|()| image)
    };
    (1..=COMMITS).map(commit).collect()
}

/// Returns what it has done.
fn damage(image: &mut Image, earlier: &[Image], trial: usize, random: &mut fastrand::Rng) -> Option<String> {
    let pages_of = |image: &Image| -> Vec<(PathBuf, usize, Vec<u8>)> {
        let files = image.iter().filter_map(|(path, file)| Some((path, &file.as_ref()?.1)));
        files
            .flat_map(|(path, pages)| pages.iter().map(|(at, page)| (path.clone(), *at, page.clone())))
            .collect()
    };
    let pages = pages_of(image);
    let (path, number, _) = random.choice(&pages)?;
    let older = pages_of(random.choice(earlier)?);
    let page = image.get_mut(path)?.as_mut()?.1.get_mut(number)?;
    let (what, source) = match trial % 3 {
        0 => {
            // Most pointers are near the start of a page.
            let reach = page.len().min(16 << random.u32(..9));
            let at = random.usize(..reach);
            *page.get_mut(at)? ^= 1 << random.u8(..8);
            return Some(format!("a flip in byte {at} of page {number} of {}", path.display()));
        }
        // A new file may show the blocks of a deleted one.
        1 => {
            let extension = |path: &Path| path.extension().map(OsString::from);
            let same_place =
                older.iter().filter(|old| old.1 == *number && extension(&old.0) == extension(path));
            ("a lost write", random.choice(same_place.collect::<Vec<_>>()))
        }
        _ => ("a misplaced write", random.choice(&pages)),
    };
    let length = page.len();
    *page = source.map_or_default(|(.., bytes)| bytes.clone());
    page.resize(length, 0);
    Some(format!("{what} of page {number} of {}", path.display()))
}

fn check(mut machine: KvMachine<Rows>, is_scrubbed: bool, what: &str) {
    let applied = machine.applied().0;
    let expected =
        |key| (1..=applied).rev().find_map(|number| change(number, key))?.map(|value| (key, value));
    if is_scrubbed {
        machine.file_check().into_iter().flat_map(|files| files.scrub()).for_each(drop);
    }
    let has_passed_scrub = is_scrubbed && machine.health().is_ok();
    for query in (0..KEYS).map(Some).chain([None]) {
        let Ok(answer) = machine.try_query(encode_query(&query).expect("a key can be encoded")) else {
            assert!(!has_passed_scrub, "after {what}, the scrub passes, but a read fails");
            assert!(machine.health().is_err(), "after {what}, a read fails, but the state counts as healthy");
            continue;
        };
        let keys = query.map_or(0..KEYS, |key| key..key + 1);
        let found: Option<Vec<(u64, String)>> = decode_reply(&answer).ok();
        assert!(
            found == Some(keys.filter_map(expected).collect()),
            "after {what}, the answer for {query:?} is wrong"
        );
    }
}

fn read(root: &Path, path: &Path, image: &mut Image) -> io::Result<()> {
    for entry in fs::read_dir(root.join(path))? {
        let path = path.join(entry?.file_name());
        if root.join(&path).is_dir() {
            image.insert(path.clone(), None);
            read(root, &path, image)?;
            continue;
        }
        let mut bytes = Vec::new();
        fs::File::open(root.join(&path))?.read_to_end(&mut bytes)?;
        let used =
            bytes.chunks(PAGE_BYTES).enumerate().filter(|(_, page)| ![0; PAGE_BYTES].starts_with(page));
        image.insert(
            path,
            Some((bytes.len() as u64, used.map(|(number, page)| (number, page.into())).collect())),
        );
    }
    Ok(())
}

fn write(image: &Image, root: &Path) -> io::Result<()> {
    for (path, contents) in image {
        let Some((length, pages)) = contents else {
            fs::create_dir(root.join(path))?;
            continue;
        };
        let mut file = fs::File::create(root.join(path))?;
        file.set_len(*length)?;
        for (number, page) in pages {
            file.seek(SeekFrom::Start((number * PAGE_BYTES) as u64))?;
            file.write_all(page)?;
        }
    }
    Ok(())
}
