//! The test suite for an engine.

mod damage;

use std::collections::BTreeMap;

use paxos::{
    plugins::Plugins,
    testing::state_machine::check_crashes,
    typed::{encode_command, encode_query},
};

use super::{
    engine::{EnginePlugin, EngineView, Scan},
    fault::Fault,
    selection::Selection,
    service::{KvService, Outcome},
    transaction::Transaction,
    view::{Table, View},
};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// Compares an engine with a map through random commits, scans and restarts, and then puts it through kills and power failures.
/// `test` is as for [`check_crashes`].
///
/// Unless the engine is [without checksums](EnginePlugin::without_checksums), its files also get flipped bits, lost writes and pages in the
/// wrong place, which no read may return. Disable the engine's debug assertions for this test, because they may notice damage that
/// a release build misses.
///
/// # Panics
///
/// If the engine breaks its contract.
pub fn check_engine(test: &str, plugin: &'static EnginePlugin) {
    if plugin.is_durable {
        let selection = Selection { plugins: Plugins::default(), engine: Some(plugin), has_peers: false };
        let commands: Vec<_> = (0..24_u32).flat_map(|number| encode_command(&number)).collect();
        check_crashes(
            test,
            |directory| selection.open::<Texts>(directory),
            &commands,
            &Vec::from_iter(encode_query(&())),
        );
    }
    matches_a_map(plugin).expect("the engine does not fail");
    if plugin.is_durable && plugin.has_checksums {
        damage::sweep(plugin).expect("the engine does not fail without damage");
    }
}

fn matches_a_map(plugin: &EnginePlugin) -> std::io::Result<()> {
    let directory = tempfile::tempdir()?;
    let mut random = fastrand::Rng::with_seed(0);
    let mut model = Model::new();
    for _ in 0..if plugin.is_durable { 3 } else { 1 } {
        let engine = (plugin.open)(directory.path())?;
        let mut views = Vec::new();
        for _ in 0..8 {
            let mut batch = BTreeMap::new();
            for _ in 0..random.usize(1..100) {
                let length = 1 << random.u32(..16);
                batch.insert(any_key(&mut random), (random.u8(..3) > 0).then(|| vec![random.u8(..); length]));
            }
            engine
                .commit(&batch.iter().map(|(key, value)| (&**key, value.as_deref())).collect::<Vec<_>>())?;
            model.retain(|key, _| !batch.contains_key(key));
            model.extend(batch.into_iter().filter_map(|(key, value)| Some((key, value?))));
            views.push((engine.view()?, model.clone()));
        }
        views.iter().try_for_each(|(view, model)| compare(&**view, model, &mut random))?;
    }
    Ok(())
}

fn any_key(random: &mut fastrand::Rng) -> Vec<u8> {
    let length = if random.u8(..) == 0 { 17_000 } else { random.usize(1..5) };
    (0..length).filter_map(|_| random.choice([0, 1, 0x80, 0xff])).collect()
}

fn compare(view: &dyn EngineView, model: &Model, random: &mut fastrand::Rng) -> std::io::Result<()> {
    for _ in 0..12 {
        let mut ends = [any_key(random), any_key(random)];
        ends.sort();
        let [start, mut end] = ends;
        assert!(view.get(&start)?.as_ref() == model.get(&start), "a view has the wrong value for {start:x?}");
        end.extend((start == end).then_some(0));
        let scan = Scan { start: &start, end: &end, is_reverse: random.bool() };
        let limit = 1 << random.u32(..9);
        let mut found = Vec::new();
        view.scan(scan, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            found.len() < limit
        })?;
        let expected = scan.order(model.range::<[u8], _>(scan.bounds())).take(limit);
        assert!(
            found.iter().map(|(key, value)| (key, value)).eq(expected),
            "the first {limit} entries of {scan:x?} are wrong"
        );
    }
    Ok(())
}

const TEXTS: Table<u32, String> = Table::new("texts");

struct Texts;

impl KvService for Texts {
    type Command = u32;
    type Reply = bool;
    type Rejection = ();
    type Query = ();
    type Answer = Vec<(u32, usize)>;

    fn apply(transaction: &mut Transaction, number: u32) -> Outcome<Self> {
        transaction.put(TEXTS, &(number % 11), &"x".repeat(500 * number as usize))?;
        Ok(transaction.delete(TEXTS, &(number * 7 % 13))?)
    }

    fn query(view: &View, (): ()) -> Result<Self::Answer, Fault> {
        view.range(TEXTS, ..).map(|entry| entry.map(|(key, text)| (key, text.len()))).collect()
    }
}
