//! Order counts where it is part of the value, and nowhere else.

use std::{
    borrow::Cow,
    boxed::Box,
    cell::RefCell,
    collections::{BTreeMap, BinaryHeap, HashMap, HashSet, LinkedList, VecDeque},
    format,
    string::String,
    vec::Vec,
};

use serde::{Serialize, Serializer, ser::SerializeStruct};

use crate::typed::codec::{SHALLOW, both_digests, digest, list};

fn places(state: &impl Serialize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut add = |place: &str, value: &str| {
        lines.push(format!("{place} = {value}"));
        Ok(())
    };
    list(state, &mut add).unwrap();
    lines.sort();
    lines
}

/// Whether states that are built from the same numbers in opposite orders differ.
fn counts<T: Serialize>(build: impl Fn(Vec<u8>) -> T) -> bool {
    let states = [(0..50).collect(), (0..50).rev().collect()].map(build);
    let [one, other] = states.each_ref().map(|state| both_digests(state).unwrap());
    assert_eq!([one.0, other.0], [digest(&states[0], SHALLOW).unwrap(); 2]);
    assert_eq!(one == other, places(&states[0]) == places(&states[1]));
    one != other
}

#[derive(Serialize)]
struct Field<T> {
    field: T,
}

#[test]
fn the_order_of_a_stored_sequence_counts_at_any_depth() {
    #[derive(Serialize)]
    struct Flat {
        #[serde(flatten)]
        inner: Field<Vec<u8>>,
    }
    #[derive(Serialize)]
    #[serde(tag = "tag", content = "content")]
    enum Tagged {
        Queue { jobs: Vec<u8> },
    }
    let found = [
        counts(|it| it),
        counts(VecDeque::from),
        counts(LinkedList::from_iter),
        counts(Vec::into_boxed_slice),
        counts(Cow::<[u8]>::Owned),
        counts(|it| (it[0], it[49])),
        counts(|it| [it[0], it[49]]),
        counts(|it| Field { field: Some(Box::new(Field { field: RefCell::new(it) })) }),
        counts(|it| HashMap::from([(1, Ok::<_, ()>(it))])),
        counts(|it| HashSet::from([it])),
        counts(|field| Flat { inner: Field { field } }),
        counts(|jobs| Tagged::Queue { jobs }),
    ];
    assert_eq!(found, [true; 12]);
}

#[test]
fn that_of_a_hashed_collection_does_not_even_if_it_is_serialized_through_a_vec() {
    #[derive(Serialize)]
    struct With(#[serde(serialize_with = "nested")] HashSet<u8>);
    fn nested<S: Serializer>(set: &HashSet<u8>, to: S) -> Result<S::Ok, S::Error> {
        Vec::from([Vec::from_iter(set)]).serialize(to)
    }
    #[derive(Clone, Serialize)]
    #[serde(into = "Field<Vec<u8>>")]
    struct Converted(HashSet<u8>);
    impl From<Converted> for Field<Vec<u8>> {
        fn from(Converted(set): Converted) -> Self {
            Self { field: set.into_iter().collect() }
        }
    }
    struct ByHand(HashSet<u8>);
    impl Serialize for ByHand {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            let mut fields = to.serialize_struct("ByHand", 3)?;
            fields.serialize_field("vec", &Vec::from_iter(&self.0))?;
            fields.serialize_field("slice", Vec::from_iter(&self.0).as_slice())?;
            fields.serialize_field("map", &BTreeMap::from([(1, Vec::from_iter(&self.0))]))?;
            fields.end()
        }
    }
    let found = [
        counts(HashSet::<u8>::from_iter),
        counts(BinaryHeap::from),
        counts(|it| Vec::from([it.into_iter().map(|key| (key, 0)).collect::<HashMap<_, _>>()])),
        counts(|it| With(it.into_iter().collect())),
        counts(|it| Converted(it.into_iter().collect())),
        counts(|it| Vec::from([Converted(it.into_iter().collect())])),
        counts(|it| ByHand(it.into_iter().collect())),
    ];
    assert_eq!(found, [false; 7]);
}

#[test]
fn a_place_reads_like_an_expression() {
    let state = Field {
        field: (BTreeMap::from([("ann", [None, Some(-1.5)])]), HashSet::from([(1, true)]), Vec::<u8>::new()),
    };
    let expected =
        [r#"[0]["ann"][0] = None"#, r#"[0]["ann"][1] = -1.5"#, "[1]{(1, true)} = present", "[2] = empty"];
    assert_eq!(places(&state), expected.map(|rest| format!("state.field{rest}")));
}
