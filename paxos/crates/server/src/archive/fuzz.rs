//! Entry points for the fuzz targets.

use paxos::{GroupId, Slot};

pub use super::store::fuzz_container as container;
use super::{
    catalog::{Catalog, Target},
    history::{BaseHeader, Manifest},
    object::{Kind, Listed, Object},
    segment::{Segment, Skips, read_header},
};

/// Reads `content` as that of a manifest, a base and a segment.
pub fn content(content: &[u8]) {
    let _ = read_header::<Manifest>(&mut { content });
    let _ = read_header::<BaseHeader>(&mut { content });
    if let Ok(segment) = Segment::read(content, Slot(1)) {
        let skips = segment.header.skips.clone();
        segment.for_each(|entry| _ = skips.correct(&Skips::default(), entry));
    }
}

/// Plans restores from the file names in a group's directories of bases, segments and gaps.
pub fn listing([bases, segments, gaps]: [&[&str]; 3]) {
    let group = GroupId(1);
    let list = |kind, names: &[&str]| {
        let parse = |name: &&str| Object::parse(kind, group, Listed { name, bytes: 1 });
        let mut objects: Vec<_> = names.iter().filter_map(parse).collect();
        objects.sort_unstable_by_key(|object| (object.last, object.time));
        objects
    };
    let catalog =
        Catalog::new(group, list(Kind::Base, bases), list(Kind::Segment, segments), list(Kind::Gap, gaps));
    let _ = (catalog.gaps(), catalog.plan(Target::Latest));
    for range in catalog.ranges() {
        catalog.plan(Target::Slot(range.last)).expect("a listed range can be restored");
        let _ = catalog.plan(Target::Time(range.to));
    }
}
