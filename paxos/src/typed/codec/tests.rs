mod generated;
mod order;

use std::{
    borrow::Cow,
    boxed::Box,
    collections::{BTreeMap, HashMap, HashSet},
    string::String,
    string::ToString,
    vec,
};

use serde::Deserialize;

use super::*;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Newtype(Option<i8>),
    Tuple(u8, String),
    Struct { side: f32, name: char },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(i64),
    Text(String),
    Fields { deep: Box<Shape> },
    Nothing,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(clippy::type_complexity, clippy::zero_sized_map_values, reason = "deliberately unusual types")]
struct Everything {
    numbers: (u8, i16, u32, i64, u64, i128, u128, f32, f64),
    shapes: Vec<Shape>,
    untagged: Vec<Untagged>,
    options: (Option<Option<u8>>, Option<Option<u8>>, Option<()>, Option<()>, Option<Box<Option<()>>>),
    keys: BTreeMap<(i8, Option<char>), HashMap<String, ()>>,
    set: HashSet<u64>,
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
    text: Cow<'static, str>,
    #[serde(flatten)]
    flat: BTreeMap<String, i32>,
}

#[allow(clippy::zero_sized_map_values, reason = "as above")]
fn everything() -> Everything {
    Everything {
        numbers: (255, -300, 70_000, i64::MIN, u64::MAX, i128::MIN, u128::MAX, 0.1, -0.0),
        shapes: vec![
            Shape::Unit,
            Shape::Newtype(None),
            Shape::Newtype(Some(-1)),
            Shape::Tuple(7, "x".repeat(100_000)),
            Shape::Struct { side: 1.5, name: 'é' },
        ],
        untagged: vec![
            Untagged::Number(-5),
            Untagged::Text("y".repeat(10_000)),
            Untagged::Fields { deep: Box::new(Shape::Unit) },
            Untagged::Nothing,
        ],
        options: (None, Some(None), None, Some(()), Some(Box::new(None))),
        keys: BTreeMap::from([
            ((-1, None), HashMap::from([("k".into(), ())])),
            ((3, Some('c')), HashMap::new()),
        ]),
        set: (0..100).collect(),
        bytes: vec![0, 255],
        text: "é".repeat(5_000).into(),
        flat: BTreeMap::from([("a".into(), 1), ("z".repeat(5_000), -2)]),
    }
}

#[test]
fn every_kind_of_value_round_trips() {
    let value = everything();
    let bytes = encode(&value).unwrap();
    assert_eq!(decode::<Everything>(&bytes).unwrap(), value);
    assert!(is_value(&bytes));
    assert_eq!(digest(&value, SHALLOW), digest(&decode::<Everything>(&bytes).unwrap(), SHALLOW));
}

#[test]
fn values_are_compatible_with_ciborium_in_both_directions() {
    let value = Everything { options: (None, Some(Some(1)), None, None, None), ..everything() };
    let mut theirs = Vec::new();
    ciborium::into_writer(&value, &mut theirs).unwrap();
    assert_eq!(decode::<Everything>(&theirs).unwrap(), value);

    let shapes = (&value.numbers, &value.shapes, &value.options, &value.set, &value.bytes);
    let read =
        ciborium::from_reader::<(_, Vec<Shape>, _, HashSet<u64>, Vec<u8>), _>(&encode(&shapes).unwrap()[..]);
    let (numbers, shapes, options, set, bytes) = read.unwrap();
    assert_eq!((numbers, shapes, options), (value.numbers, value.shapes, value.options));
    assert_eq!((set, bytes), (value.set, value.bytes));
    assert_eq!(ciborium::from_reader::<Option<()>, _>(&encode(&Some(())).unwrap()[..]).unwrap(), None);
}

#[test]
fn tagged_values_round_trip() {
    let value = ciborium::Value::Array(vec![
        ciborium::Value::Tag(0, Box::new("2026-01-01".into())),
        ciborium::Value::Null,
        (-1).into(),
    ]);
    let mut theirs = Vec::new();
    ciborium::into_writer(&value, &mut theirs).unwrap();
    assert_eq!(encode(&value).unwrap(), theirs);
    assert_eq!(decode::<ciborium::Value>(&theirs).unwrap(), value);
    let read: (String, (), i8) = decode(&theirs).unwrap();
    assert_eq!(read, ("2026-01-01".into(), (), -1), "unexpected tags are skipped");
}

#[test]
fn floats_keep_every_bit() {
    let values = [
        0.0,
        -0.0,
        1.0,
        0.1,
        f64::MIN_POSITIVE,
        f64::MAX,
        f64::INFINITY,
        f64::from_bits(0x7ff8_0000_dead_beef),
    ];
    for value in values {
        let bytes = encode(&value).unwrap();
        assert_eq!(decode::<f64>(&bytes).unwrap().to_bits(), value.to_bits(), "{value}");
        let mut theirs = Vec::new();
        ciborium::into_writer(&value, &mut theirs).unwrap();
        assert_eq!(
            decode::<f64>(&theirs).unwrap().to_bits(),
            value.to_bits(),
            "{value}, as ciborium encodes it"
        );
    }
    for (half, value) in [
        (0x0001_u16, 2_f64.powi(-24)),
        (0x03ff, 1_023.0 * 2_f64.powi(-24)),
        (0xc000, -2.0),
        (0x3555, 0.333_251_953_125),
    ] {
        let [high, low] = half.to_be_bytes();
        assert_eq!(decode::<f64>(&[0xf9, high, low]), Ok(value));
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Chain(Option<Box<Self>>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct List {
    next: Option<Box<Self>>,
}

fn list(levels: usize) -> List {
    (1..levels).fold(List { next: None }, |next, _| List { next: Some(Box::new(next)) })
}

#[test]
fn the_nesting_limit_applies_to_encoding_and_decoding() {
    assert!(encode(&list(SHALLOW)).is_ok());
    let refused = encode(&list(SHALLOW + 1)).unwrap_err().to_string();
    assert_eq!(refused, "it is nested deeper than 256 levels");
    let mut bytes = Vec::new();
    write(&list(300), &mut bytes, 300).unwrap();
    assert_eq!(decode::<List>(&bytes).unwrap_err().to_string(), refused);
    assert!(is_value(&bytes), "well-formedness has no nesting limit");
    assert!(is_value(&[vec![0x81; 1_000_000], vec![0]].concat()));
    let nested = encode(&Some(Some(None::<u8>))).unwrap_err().to_string();
    assert!(nested.contains("Some(Some(None))"), "{nested}");
    assert!(encode(&Chain(None)).is_ok());
}

#[test]
fn malformed_input_is_an_error_and_never_panics() {
    let whole = encode(&everything()).unwrap();
    for cut in (0..whole.len()).step_by(whole.len() / 500) {
        assert!(decode::<Everything>(&whole[..cut]).is_err(), "cut after {cut}");
        assert!(!is_value(&whole[..cut]), "cut after {cut}");
    }
    for bytes in [
        &b""[..],
        b"\xff",
        b"\x00\x00",
        b"\x9f",
        b"\xbf\x00\xff\xff",
        b"\x1c",
        b"\x1f",
        b"\xbb\xff\xff\xff\xff\xff\xff\xff\xff",
    ] {
        assert!(!is_value(bytes), "{bytes:?}");
        assert!(decode::<ciborium::Value>(bytes).is_err(), "{bytes:?}");
    }
    let longer = b"\x7b\xff\xff\xff\xff\xff\xff\xff\xffabc";
    assert!(decode::<String>(longer).unwrap_err().to_string().contains("unexpected end of input"));
    assert!(decode::<(u8, u8)>(b"\x83\x01\x02\x03").unwrap_err().to_string().contains("more items"));
}

#[test]
fn a_digest_depends_on_values_but_not_on_their_order() {
    let digest = |value: &dyn Fn() -> Result<u64, Fault>| value().unwrap();
    let one: HashMap<u32, String> = (0..50).map(|key| (key, key.to_string())).collect();
    let other: HashMap<u32, String> = (0..50).rev().map(|key| (key, key.to_string())).collect();
    let of = |map: &HashMap<u32, String>| digest(&|| super::digest(map, SHALLOW));
    assert_eq!(of(&one), of(&other));
    let mut changed = one.clone();
    changed.insert(7, "8".into());
    changed.insert(8, "7".into());
    assert_ne!(of(&one), of(&changed));
    assert_ne!(super::digest(&Some(None::<u8>), 9), super::digest(&None::<Option<u8>>, 9));
    assert_ne!(super::digest(&((1, 2), 3), 9), super::digest(&(1, (2, 3)), 9));
}

#[test]
fn encodings_and_digests_equal_those_of_release_0_2_0() {
    let value = Everything { set: HashSet::from([7]), ..everything() };
    let floats = (0.0, 1.5, 65_504.0, 100_000.0, 0.1, f64::NAN, f64::NEG_INFINITY);
    let tagged = ciborium::Value::Tag(32, Box::new("a".into()));
    let all = (value, floats, tagged, -(1_i128 << 64));
    assert_eq!(crc32c::crc32c(&encode(&all).unwrap()), 0xe1ab_ce91);
    assert_eq!(digest(&all, SHALLOW), Ok(0xb213_4829_4d49_17d6));
}
