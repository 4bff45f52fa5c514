//! Finds where states differ, from bounded summaries of their [`Contents`].
//!
//! Places are divided into buckets by their hash. If a [`Scope`] has too many places to list, the next one covers only a few
//! of the buckets that differ, and divides them further.

use std::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    format,
    string::{String, ToString},
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use crate::{
    state_machine::{Contents, MachineError},
    support::hash::{mix, of_bytes},
};

const MAX_PLACES: usize = 512;
const MAX_TEXT_BYTES: usize = 160;
const FOLLOWED_BUCKETS: usize = 8;

/// The places whose hash begins with one of `prefixes`, each of which has `depth` bytes. The default covers all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scope {
    depth: u8,
    prefixes: [u64; FOLLOWED_BUCKETS],
}

impl Scope {
    fn bucket_of(&self, hash: u64) -> Option<u64> {
        let bucket = hash >> (8 * 7_u8.saturating_sub(self.depth));
        self.prefixes.contains(&(bucket >> 8)).then_some(bucket)
    }

    /// The next scope, if `listings` differ but do not show where.
    pub(crate) fn narrow(&self, listings: &[&Listing]) -> Option<Self> {
        if self.depth >= 7 || listings.iter().all(|listing| listing.places.is_some()) {
            return None;
        }
        let differing = differing_keys(&listings.iter().map(|listing| &listing.buckets).collect::<Vec<_>>());
        let first = differing.first()?;
        Some(Self {
            depth: self.depth + 1,
            prefixes: std::array::from_fn(|index| **differing.get(index).unwrap_or(first)),
        })
    }
}

/// The part of one state that is in a [`Scope`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listing {
    /// Of all places and values, whatever the scope.
    pub(crate) hash: u64,
    buckets: BTreeMap<u64, u64>,
    /// `None` if there are too many.
    pub(crate) places: Option<Places>,
}

impl Listing {
    pub(crate) fn of(
        contents: Option<Box<dyn Contents>>,
        scope: Scope,
        cancelled: &dyn Fn() -> bool,
    ) -> Result<Self, MachineError> {
        let mut listing = Self { hash: 0, buckets: BTreeMap::new(), places: Some(Places::default()) };
        let Some(contents) = contents else { return Ok(listing) };
        contents.list(&mut |place, value| {
            listing.add(&scope, place, value);
            if cancelled() { Err(MachineError::new("cancelled")) } else { Ok(()) }
        })?;
        Ok(listing)
    }

    fn add(&mut self, scope: &Scope, place: &str, value: &str) {
        let of_place = mix(of_bytes(place.as_bytes()), 0);
        let of_both = mix(mix(of_place, of_bytes(value.as_bytes())), 0);
        self.hash = self.hash.wrapping_add(of_both);
        let Some(bucket) = scope.bucket_of(of_place) else { return };
        let sum = self.buckets.entry(bucket).or_default();
        *sum = sum.wrapping_add(of_both);
        self.places.take_if(|places| places.0.len() == MAX_PLACES);
        if let Some(places) = &mut self.places {
            places.add(place, value);
        }
    }
}

/// Shortened places and values, each with the number of its occurrences: a heap can hold equal elements.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Places(BTreeMap<String, (String, u64)>);

impl Places {
    pub(crate) fn add(&mut self, place: &str, value: &str) {
        self.0.entry(shorten(place)).or_insert_with(|| (shorten(value), 0)).1 += 1;
    }

    /// The places that differ, shortest first, each with its value in each of `states`.
    pub(crate) fn compare<'a>(states: &'a [&'a Self]) -> impl Iterator<Item = (String, Vec<Option<String>>)> {
        let mut places = differing_keys(&states.iter().map(|state| &state.0).collect::<Vec<_>>());
        places.sort_by_key(|place| place.len());
        let show = |(value, count): &(String, u64)| {
            if *count == 1 { value.clone() } else { format!("{value} {count} times") }
        };
        places.into_iter().map(move |place| {
            (place.clone(), states.iter().map(|state| state.0.get(place).map(show)).collect())
        })
    }
}

fn differing_keys<'a, K: Ord, V: Eq>(maps: &[&'a BTreeMap<K, V>]) -> Vec<&'a K> {
    let keys: BTreeSet<_> = maps.iter().flat_map(|map| map.keys()).collect();
    keys.into_iter()
        .filter(|key| maps.array_windows().any(|[one, other]| one.get(key) != other.get(key)))
        .collect()
}

/// Different texts stay different, and none can control a terminal.
fn shorten(text: &str) -> String {
    let (start, rest) = text.split_at(text.floor_char_boundary(MAX_TEXT_BYTES));
    if rest.is_empty() && !start.contains(char::is_control) {
        return start.to_string();
    }
    format!("{}... (hash {:016x})", start.replace(char::is_control, "?"), of_bytes(text.as_bytes()))
}
