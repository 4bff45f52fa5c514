//! Does everything that can happen to a file or folder to each one in a node's data directory.
//!
//! The node must then serve the right data, by itself or after a repair from its peers. Or it must refuse, name the
//! file, and work again once that is put back. Only a log that is older as a whole is quarantined permanently.
//! A part of the state is also put back after the node has served without it, and after all nodes have run without it.
//! A run tries a sample, or everything if `PAXOS_SEARCH` is at least 100.

mod files;
mod first_start;
mod nodes;

use std::{fs, path::Path, time::Instant};

use self::{files::Accident, nodes::Nodes};
pub use self::{
    first_start::{FirstStart, kill_first_starts},
    nodes::{Origin, Program},
};
use crate::{TIMEOUT, search};

const SAMPLE: usize = 5;

/// Searches on each of `backends`, or samples on one. Flags that select an engine may follow a backend's name.
pub fn search(program: &Program, origin: Origin, backends: &[&str]) {
    let is_exhaustive = search::factor() >= 100;
    let seed = search::seed(0) + origin as u64;
    let mut random = fastrand::Rng::with_seed(seed);
    let sampled = [backends[(seed as usize + 1) % backends.len()]];
    for backend in if is_exhaustive { backends } else { &sampled } {
        let mut nodes = Nodes::new(program, origin, backend);
        let kinds = files::by_kind(&nodes.directory()).into_keys();
        let mut cases: Vec<_> = kinds.flat_map(|kind| Accident::ALL.map(|it| (kind.clone(), it))).collect();
        random.shuffle(&mut cases);
        let mut outcomes = Vec::new();
        for (kind, accident) in cases {
            // These are quick, and a node without peers is the most likely one to bootstrap again.
            let is_required = is_exhaustive || (origin == Origin::Alone && accident == Accident::OnlyOneLeft);
            if is_required || outcomes.len() < SAMPLE * search::factor() as usize {
                outcomes.extend(survive(&mut nodes, &kind, accident, &mut random));
            }
        }
        assert!(outcomes.len() >= SAMPLE);
        let served = outcomes.iter().filter(|has_served| **has_served).count();
        println!("{origin:?} on {backend}: {served} served, {} refused", outcomes.len() - served);
        if origin == Origin::Bootstrapped {
            let mut kinds: Vec<_> = files::by_kind(&nodes.directory()).into_keys().collect();
            kinds.retain(|kind| nodes.is_state(kind));
            random.shuffle(&mut kinds);
            kinds.truncate(if is_exhaustive { usize::MAX } else { search::factor() as usize });
            for kind in kinds {
                survive_everywhere(&mut Nodes::new(program, origin, backend), &kind, &mut random);
            }
        }
    }
}

/// All nodes run without one of their files of this kind, so none can repair another. Then the files are put back.
fn survive_everywhere(nodes: &mut Nodes<'_>, kind: &str, random: &mut fastrand::Rng) {
    nodes.restart();
    nodes.stop_all(random.bool());
    let asides = [1, 2, 3].map(|node| (node, tempfile::tempdir().expect("a temporary directory")));
    let mut damages = Vec::new();
    for (node, aside) in &asides {
        let root = nodes.directory_of(*node);
        let Some(path) = random.choice(files::by_kind(&root).remove(kind).unwrap_or_default()) else {
            continue;
        };
        println!("Missing on all nodes: {}", path.display());
        damages.push((*node, Accident::Missing.inflict(&root, &path, aside.path(), random)));
    }
    nodes.run_all_briefly();
    for (node, damage) in &damages {
        nodes.put_back(*node, damage);
    }
    nodes.start_all();
    nodes.verify();
}

/// Starts and ends with a stopped node. Returns whether it has served, or `None` if the accident is impossible.
fn survive(
    nodes: &mut Nodes<'_>,
    kind: &str,
    accident: Accident,
    random: &mut fastrand::Rng,
) -> Option<bool> {
    // An older log is consistent in itself, so nothing else could reveal the loss.
    if (kind, accident) == ("log/", Accident::Older) && !nodes.has_second_copy() {
        return None;
    }
    let root = nodes.directory();
    let aside = tempfile::tempdir().expect("a temporary directory");
    let mut paths = files::by_kind(&root).remove(kind)?;
    paths.retain(|path| accident.can_affect(path));
    let path = random.choice(paths)?;
    println!("{accident:?}: {}", path.display());
    if accident == Accident::Older {
        files::copy(&path, &aside.path().join(files::OLDER));
        nodes.restart();
        nodes.verify();
        nodes.save_snapshots();
        nodes.verify();
        nodes.stop(random.bool());
        path.metadata().ok()?;
    }
    let damage = accident.inflict(&root, &path, aside.path(), random);
    nodes.restart();
    let refusal = outcome(nodes);
    if let Some(log) = &refusal {
        // The files of a log or a database make sense only together, so any of them, or their folder, may be named.
        let top = path.strip_prefix(&root).expect("a part of the directory").iter().next().expect("a name");
        let subject = Path::new(top).file_stem().expect("a name").to_string_lossy();
        let mut complaints = log.lines().filter(|line| !line.contains(" INFO "));
        let mut names = vec![subject.trim_end_matches('s'), "rolled back"];
        if nodes.is_state(kind) {
            names.extend(["the database", "the value store"]);
        }
        let is_named = complaints.any(|line| names.iter().any(|name| line.contains(name)));
        assert!(is_named || accident == Accident::OnlyOneLeft, "the refusal does not name {subject}");
        assert_ne!(accident, Accident::MountPoint, "nothing is wrong with a mount point");
        nodes.stop(false);
        // The older log may have voted since, so the newer one is a rollback too. The voters trust neither again.
        if accident == Accident::Older && log.contains("was rolled back") {
            nodes.start_over();
            return Some(false);
        }
        nodes.put_back(nodes.victim, &damage);
        nodes.restart();
    } else if accident == Accident::Missing && nodes.is_state(kind) {
        nodes.verify();
        nodes.stop(random.bool());
        damage.put_back();
        nodes.restart();
        // The file may have overwritten a newer one, which cannot be undone.
        if outcome(nodes).is_some() {
            nodes.start_over();
            return Some(false);
        }
    }
    nodes.verify();
    nodes.stop(random.bool());
    // An operator deletes this after a rebuild, and the next one waits for that.
    let _ = fs::remove_dir_all(root.join("quarantined"));
    Some(refusal.is_none())
}

/// Waits until the node serves, or returns its log if it refuses to serve.
fn outcome(nodes: &mut Nodes<'_>) -> Option<String> {
    let began = Instant::now();
    while !nodes.has_exited() {
        if nodes.serves() {
            // A SQLite service verifies a page when it reads it, so it may refuse only at a command.
            return nodes.halts_at_damaged_page().then(|| nodes.log());
        }
        if nodes.is_stuck() {
            break;
        }
        assert!(began.elapsed() < TIMEOUT, "the node neither serves nor refuses");
        std::thread::sleep(nodes::POLL_INTERVAL);
    }
    Some(nodes.log())
}
