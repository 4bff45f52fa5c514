//! The fast paths against ciborium and the full deserializer, with generated values and mutated bytes.

use ciborium::Value;
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
use serde::de::{Deserializer, SeqAccess, Visitor};

use super::{super::command::read_with_ciborium, *};

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Tree {
    Unit,
    Numbers(u8, i8, u32, i64, u64, f32, f64),
    Wide(u128, i128),
    Record {
        text: String,
        letter: char,
        flag: Option<bool>,
        nothing: (),
    },
    Bytes(Vec<u8>, [u8; 2], serde_bytes::ByteBuf),
    Lenient(#[serde(deserialize_with = "or_default")] (u8, Vec<u8>)),
    Untagged(Untagged),
    Any(Value),
    List(Vec<Self>),
    Flat {
        #[serde(flatten)]
        rest: BTreeMap<String, Option<i8>>,
    },
    Map(BTreeMap<i8, Option<Self>>),
}

#[allow(clippy::unnecessary_wraps, reason = "serde requires it")]
fn or_default<'de, D: Deserializer<'de>>(from: D) -> Result<(u8, Vec<u8>), D::Error> {
    Ok(Deserialize::deserialize(from).unwrap_or_default())
}

fn trees() -> impl Strategy<Value = Tree> {
    let number = || (any::<i64>(), 0..64).prop_map(|(number, shift)| number >> shift);
    let float =
        || prop_oneof![any::<f64>(), any::<i16>().prop_map(f64::from), Just(f64::NAN), Just(f64::INFINITY)];
    let text =
        || prop_oneof![9 => ".{0,30}", 1 => (4_095..4_098_usize).prop_map(|length| "x".repeat(length))];
    let leaves = prop_oneof![
        Just(Tree::Unit),
        (number(), float()).prop_map(|(n, x)| Tree::Numbers(n as _, n as _, n as _, n, n as _, x as _, x)),
        (any::<i128>(), 0..128).prop_map(|(n, shift)| Tree::Wide(n as u128 >> shift, n >> shift)),
        (text(), any::<(char, Option<bool>)>()).prop_map(|(text, (letter, flag))| Tree::Record {
            text,
            letter,
            flag,
            nothing: ()
        }),
        (vec(any::<u8>(), 0..600), any::<([u8; 2], Vec<u8>)>())
            .prop_map(|(list, (array, string))| Tree::Bytes(list, array, string.into())),
        (any::<u8>(), vec(any::<u8>(), 0..3)).prop_map(Tree::Lenient),
        prop_oneof![
            number().prop_map(Untagged::Number),
            text().prop_map(Untagged::Text),
            Just(Untagged::Nothing)
        ]
        .prop_map(Tree::Untagged),
        (4..999_u64, float()).prop_map(|(tag, x)| Tree::Any(Value::Tag(tag, Box::new(x.into())))),
        vec(("[a-z]{0,3}", any::<Option<i8>>()), 0..3)
            .prop_map(|rest| Tree::Flat { rest: BTreeMap::from_iter(rest) }),
    ];
    leaves.prop_recursive(3, 8, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Tree::List),
            vec((any::<i8>(), proptest::option::of(inner)), 0..3)
                .prop_map(|it| Tree::Map(BTreeMap::from_iter(it))),
        ]
    })
}

/// The comparison is of texts, because of NaN.
fn assert_decoders_agree<T: DeserializeOwned + std::fmt::Debug>(bytes: &[u8]) {
    let text = |result: Result<T, Fault>| std::format!("{result:?}");
    assert_eq!(text(read_command(bytes)), text(read_with_ciborium(bytes)), "{bytes:x?}");
    assert_eq!(text(decode(bytes)), text(decode_with_reader(bytes)), "{bytes:x?}");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: paxos_testkit::search::length(100) as u32,
        rng_seed: RngSeed::Fixed(paxos_testkit::search::seed(0)),
        ..ProptestConfig::default()
    })]

    #[test]
    fn commands_have_the_bytes_and_the_value_that_ciborium_gives_them(tree in trees(), seed: u64) {
        let mut theirs = Vec::new();
        ciborium::into_writer(&tree, &mut theirs).unwrap();
        assert_eq!(*write_command(&tree).unwrap().0, theirs);
        let mut random = fastrand::Rng::with_seed(seed);
        for mutations in [0, 1, 1, 1, 1, 1, 2, 2, 3] {
            let mut bytes = theirs.clone();
            for _ in 0..mutations {
                let at = random.usize(..bytes.len());
                let byte = random.u8(..);
                let byte = random.choice([byte, byte | 31, byte | 0xf0, bytes[at] ^ 1 << (byte % 8)]).unwrap();
                bytes.splice(at..at + random.usize(..2), random.bool().then_some(byte));
            }
            assert_decoders_agree::<Tree>(&bytes);
            assert_decoders_agree::<Value>(&bytes);
        }
    }

    #[test]
    fn a_copy_ends_with_its_value_and_a_stream_may_break_anywhere(tree in trees(), capacity in 1..20_usize) {
        let bytes = encode(&tree).unwrap();
        let mut from = &[&*bytes, b"next"].concat()[..];
        let mut copied = Vec::new();
        copy(&mut from, &mut copied).unwrap();
        assert_eq!((&copied, from), (&bytes, &b"next"[..]));
        let streamed: Tree = read(io::BufReader::with_capacity(capacity, &*bytes), SHALLOW).unwrap();
        assert_eq!(encode(&streamed).unwrap(), bytes);
    }

    #[test]
    fn bytes_are_encoded_and_hashed_like_wider_numbers(bytes in vec(any::<u8>(), 0..600)) {
        let wider: Vec<u16> = bytes.iter().map(|byte| (*byte).into()).collect();
        assert_eq!(both_digests(&bytes), both_digests(&wider));
        assert_eq!(encode_with_sparse_digest(&bytes), encode_with_sparse_digest(&wider));
    }
}

#[test]
fn every_header_is_read_as_ciborium_reads_it() {
    for (first, length) in (0..=u8::MAX).flat_map(|first| (0..10).map(move |length| (first, length))) {
        let bytes = &[first, 1, 2, 3, 4, 5, 6, 7, 8][..length];
        let [mut ours, mut theirs] = [bytes; 2];
        assert_eq!(item::read_header(&mut ours).ok(), ciborium_ll::Decoder::from(&mut theirs).pull().ok());
        assert_eq!(ours, theirs);
    }
}

#[test]
fn byte_arrays_of_every_length_are_written_as_ciborium_writes_them() {
    let patterns: [fn(usize) -> u8; 4] = [|_| 23, |_| 24, |_| 255, |index| index as u8];
    for pattern in patterns {
        for length in 0..=2 * item::MAX_NUMBERS + 1 {
            let bytes: Vec<u8> = (0..length).map(pattern).collect();
            let mut theirs = Vec::new();
            ciborium::into_writer(&bytes, &mut theirs).unwrap();
            assert_eq!(*write_command(&bytes).unwrap().0, theirs);
            assert_eq!(encode(&bytes).unwrap(), theirs);
            assert_eq!(slice::decode(&theirs, Dialect::Ciborium), Some(bytes));
        }
    }
}

#[test]
fn every_form_of_an_element_of_a_byte_array_is_read_as_ciborium_reads_it() {
    // After the right first byte, these are a 5 in every width, a bignum, and a number that is too large.
    let tails: [&[u8]; 8] =
        [&[], &[5], &[24], &[0, 5], &[0, 0, 0, 5], &[0, 0, 0, 0, 0, 0, 0, 5], &[0x41, 5], &[1, 0]];
    let arrays: [(&[u8], &[u8]); 4] =
        [(&[0x81], &[]), (&[0x83, 24, 24], &[7]), (&[0x9f], &[0xff]), (&[0x9f], &[])];
    for (start, end) in arrays {
        for tail in tails {
            for first in 0..=u8::MAX {
                assert_decoders_agree::<Vec<u8>>(&[start, &[first], tail, end].concat());
            }
        }
    }
    assert_eq!(read_command(&[0x83, 24, 5, 25, 0, 6, 0xc2, 0x41, 7]), Ok(vec![5_u8, 6, 7]));
}

#[test]
fn the_fast_path_gives_up_if_a_visitor_leaks_or_ignores_its_elements() {
    struct Unread<const LEAKS: bool>;

    impl<'de, const LEAKS: bool> Visitor<'de> for Unread<LEAKS> {
        type Value = Self;

        fn expecting(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            to.write_str("an array")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<Self, A::Error> {
            if LEAKS {
                std::mem::forget(elements);
            }
            Ok(self)
        }
    }

    impl<'de, const LEAKS: bool> Deserialize<'de> for Unread<LEAKS> {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            from.deserialize_seq(Self)
        }
    }

    assert!(slice::decode::<(Unread<false>, u8)>(&[0x82, 0x80, 5], Dialect::Reader).is_some());
    // The 5 belongs to the inner array, and must not pass for the second field.
    assert!(slice::decode::<(Unread<false>, u8)>(&[0x82, 0x81, 5], Dialect::Reader).is_none());
    assert!(slice::decode::<(Unread<true>, u8)>(&[0x82, 0x81, 5], Dialect::Reader).is_none());
}

#[test]
fn common_values_take_the_fast_paths() {
    let value = everything();
    let bytes = encode(&(value.shapes, value.untagged, value.keys, value.bytes)).unwrap();
    assert!(
        slice::decode::<(Vec<Shape>, Vec<Untagged>, Value, Vec<u8>)>(&bytes, Dialect::Ciborium).is_some()
    );
    assert!(byte::is_byte::<&u8>());
}
