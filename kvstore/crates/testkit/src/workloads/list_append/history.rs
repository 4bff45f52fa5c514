//! Checks a history of list transactions for strict serializability.
//!
//! The longest read of a list gives the order of its appends. Transaction A must precede B if B's append
//! follows A's, if B read A's append, if A did not read B's append, or if A completed before B was invoked.
//! The history is strictly serializable if and only if these dependencies have no cycle.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

pub(super) type Key = u64;

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Appends a value that is unique in the history.
    Append(Key, u64),
    /// Reads the whole list. The result counts only in a committed transaction.
    Read(Key, Vec<u64>),
}

impl Step {
    pub(super) fn key(&self) -> Key {
        let (Self::Append(key, _) | Self::Read(key, _)) = self;
        *key
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Holds the time at which the reply arrived.
    Committed(Instant),
    Aborted,
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) struct Transaction {
    pub(super) steps: Vec<Step>,
    pub(super) invoked: Instant,
    pub(super) outcome: Outcome,
}

impl Transaction {
    fn completed(&self) -> Option<Instant> {
        if let Outcome::Committed(at) = self.outcome { Some(at) } else { None }
    }

    fn reads(&self) -> impl Iterator<Item = (Key, &[u64])> {
        self.steps.iter().filter(|_| self.completed().is_some()).filter_map(|step| match step {
            Step::Read(key, list) => Some((*key, &list[..])),
            Step::Append(..) => None,
        })
    }

    fn appends(&self) -> impl Iterator<Item = (Key, u64)> {
        self.steps.iter().filter_map(|step| match step {
            Step::Append(key, value) => Some((*key, *value)),
            Step::Read(..) => None,
        })
    }

    /// Whether each read sees the transaction's own earlier appends, in order, and none of its later ones.
    fn reads_its_own_writes(&self) -> bool {
        let own: BTreeSet<_> = self.appends().collect();
        let mut appended: BTreeMap<Key, Vec<u64>> = BTreeMap::new();
        self.steps.iter().all(|step| {
            let so_far = appended.entry(step.key()).or_default();
            match step {
                Step::Append(_, value) => {
                    so_far.push(*value);
                    true
                }
                Step::Read(key, list) => {
                    list.iter().filter(|value| own.contains(&(*key, **value))).eq(&*so_far)
                }
            }
        })
    }
}

/// Checks a history that ends with a read of every list.
pub(super) fn check(history: &[Transaction]) -> Result<(), String> {
    let lists = final_lists(history)?;
    let writers = writers(history, &lists)?;
    let mut edges = real_time_edges(history);
    for writers in writers.values() {
        edges.extend(writers.windows(2).map(|pair| (pair[0], pair[1])));
    }
    for (reader, transaction) in history.iter().enumerate() {
        if transaction.completed().is_some() && !transaction.reads_its_own_writes() {
            return Err(format!("a transaction does not read its own writes: {transaction:?}"));
        }
        for (key, list) in transaction.reads() {
            let (seen, unseen) = writers[&key].split_at(list.len());
            edges.extend(seen.last().map(|writer| (*writer, reader)));
            edges.extend(unseen.first().map(|writer| (reader, *writer)));
        }
    }
    edges.retain(|(from, to)| from != to);
    let Some(cycle) = find_cycle(2 * history.len(), &edges) else {
        return Ok(());
    };
    let cycle: Vec<_> = cycle.into_iter().filter_map(|node| history.get(node)).collect();
    Err(format!(
        "dependency cycle: each transaction must precede the next, and the last the first: {cycle:?}"
    ))
}

/// The longest read of each list, of which all other reads must be prefixes.
fn final_lists(history: &[Transaction]) -> Result<BTreeMap<Key, &[u64]>, String> {
    let mut lists: BTreeMap<Key, &[u64]> = BTreeMap::new();
    for (key, list) in history.iter().flat_map(Transaction::reads) {
        let longest = lists.entry(key).or_default();
        if list.starts_with(longest) {
            *longest = list;
        } else if !longest.starts_with(list) {
            return Err(format!("incompatible reads of list {key}: {longest:?} and {list:?}"));
        }
    }
    Ok(lists)
}

/// For each list, the transaction that appended each element.
fn writers(
    history: &[Transaction],
    lists: &BTreeMap<Key, &[u64]>,
) -> Result<BTreeMap<Key, Vec<usize>>, String> {
    let mut unseen = BTreeMap::new();
    for (index, transaction) in history.iter().enumerate() {
        unseen.extend(transaction.appends().map(|append| (append, index)));
    }
    let mut writers: BTreeMap<Key, Vec<usize>> = BTreeMap::new();
    for (key, list) in lists {
        let writers = writers.entry(*key).or_default();
        for value in *list {
            let writer = unseen.remove(&(*key, *value));
            let writer = writer.ok_or_else(|| format!("duplicate or foreign value {value} in list {key}"))?;
            if history[writer].outcome == Outcome::Aborted {
                return Err(format!("aborted read: list {key} has {value} from {:?}", history[writer]));
            }
            writers.push(writer);
        }
    }
    // A transaction of unknown outcome has committed if any of its appends is visible.
    let visible: BTreeSet<usize> = writers.values().flatten().copied().collect();
    match unseen
        .iter()
        .find(|(_, writer)| history[**writer].completed().is_some() || visible.contains(writer))
    {
        Some(((key, value), writer)) => {
            Err(format!("lost append: list {key} lacks {value} from {:?}", history[*writer]))
        }
        None => Ok(writers),
    }
}

/// The edges that order transactions by real time. To keep their number linear, each completion gets its own
/// graph node, numbered from `history.len()`, and these nodes are chained in time order.
fn real_time_edges(history: &[Transaction]) -> Vec<(usize, usize)> {
    let completions = history.iter().enumerate().filter_map(|(index, each)| Some((each.completed()?, index)));
    let mut completions: Vec<(Instant, usize)> = completions.collect();
    completions.sort_unstable();
    let node = |rank: usize| history.len() + rank;
    let mut edges: Vec<_> = (1..completions.len()).map(|rank| (node(rank - 1), node(rank))).collect();
    edges.extend(completions.iter().enumerate().map(|(rank, (_, index))| (*index, node(rank))));
    for (index, transaction) in history.iter().enumerate() {
        let earlier = completions.partition_point(|(at, _)| *at < transaction.invoked);
        edges.extend(earlier.checked_sub(1).map(|rank| (node(rank), index)));
    }
    edges
}

/// The nodes of some cycle, in order.
fn find_cycle(nodes: usize, edges: &[(usize, usize)]) -> Option<Vec<usize>> {
    let mut predecessors = vec![Vec::new(); nodes];
    let mut successors = vec![0_usize; nodes];
    for (from, to) in edges {
        predecessors[*to].push(*from);
        successors[*from] += 1;
    }
    // Peel off nodes without successors. Every node that remains has a successor that remains.
    let mut sinks: Vec<usize> = (0..nodes).filter(|node| successors[*node] == 0).collect();
    while let Some(sink) = sinks.pop() {
        for from in &predecessors[sink] {
            successors[*from] -= 1;
            sinks.extend((successors[*from] == 0).then_some(*from));
        }
    }
    let next: BTreeMap<usize, usize> = edges.iter().copied().filter(|(_, to)| successors[*to] > 0).collect();
    let mut path = vec![*next.keys().next()?];
    loop {
        let node = next[path.last()?];
        if let Some(start) = path.iter().position(|seen| *seen == node) {
            return Some(path.split_off(start));
        }
        path.push(node);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        Step::{Append, Read},
        *,
    };

    /// Checks committed transactions, given with their invocation and completion times.
    fn verdict(transactions: &[(u64, u64, &[Step])], others: &[(Outcome, &[Step])]) -> String {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let committed =
            transactions.iter().map(|(from, to, steps)| (at(*from), Outcome::Committed(at(*to)), *steps));
        let others = others.iter().map(|(outcome, steps)| (start, *outcome, *steps));
        let all = committed.chain(others);
        let history: Vec<_> = all
            .map(|(invoked, outcome, steps)| Transaction { steps: steps.to_vec(), invoked, outcome })
            .collect();
        check(&history).err().unwrap_or_else(|| "ok".into())
    }

    #[test]
    fn cycles_through_reads_writes_and_real_time_are_found() {
        let write = [Append(1, 10), Append(2, 20)];
        let last = [Read(1, vec![10]), Read(2, vec![20])];
        let with = |from, steps: &[Step]| verdict(&[(0, 5, &write), (from, 8, steps), (9, 10, &last)], &[]);
        assert_eq!(with(1, &[Read(1, vec![]), Read(2, vec![])]), "ok");
        assert!(with(6, &[Read(1, vec![])]).starts_with("dependency cycle"), "a stale read");
        assert!(
            with(1, &[Read(1, vec![10]), Read(2, vec![])]).starts_with("dependency cycle"),
            "a fractured read"
        );
        let skew = [[Read(2, vec![]), Append(1, 10)], [Read(1, vec![]), Append(2, 20)]];
        let found = verdict(&[(0, 5, &skew[0]), (0, 5, &skew[1]), (9, 10, &last)], &[]);
        assert!(found.starts_with("dependency cycle"), "write skew");
    }

    #[test]
    fn aborted_partial_lost_and_repeated_appends_are_found() {
        let write = [Append(1, 10), Append(1, 11)];
        let with =
            |outcome, list: &[u64]| verdict(&[(9, 10, &[Read(1, list.to_vec())])], &[(outcome, &write)]);
        assert_eq!([with(Outcome::Unknown, &[]), with(Outcome::Unknown, &[10, 11])], ["ok", "ok"]);
        assert!(with(Outcome::Aborted, &[10, 11]).starts_with("aborted read"));
        assert!(with(Outcome::Unknown, &[11]).starts_with("lost append"));
        assert!(with(Outcome::Unknown, &[10, 11, 10]).starts_with("duplicate"));
        assert!(verdict(&[(0, 1, &write), (2, 3, &[Read(1, vec![])])], &[]).starts_with("lost append"));
    }
}
