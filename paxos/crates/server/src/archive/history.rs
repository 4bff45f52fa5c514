//! The objects of one bootstrap of a cluster.

use std::io::{self, Read, Write};

use paxos::{ClusterId, GroupId, Slot};
use serde::{Deserialize, Serialize};

use super::{
    catalog::Catalog,
    disputes::Disputes,
    error::{Error, Result},
    object::{Kind, Object},
    segment,
    segment::{Digest, Segment, Skips, read_header, write_header},
    store::{Reader, Store},
};
use crate::{program::Program, terminal::utc};

/// Describes a history. Every node writes the same bytes. It is never encrypted, so that histories with different
/// keys can share a URL.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub program: String,
    /// The cluster's name, or its id if it has none.
    pub cluster: String,
    pub groups: Vec<GroupId>,
    /// When the store received the manifest.
    #[serde(skip)]
    pub created_at: u64,
}

/// Precedes the snapshot in a base.
#[derive(Serialize, Deserialize)]
pub(super) struct BaseHeader {
    pub(super) manifest: Manifest,
    pub(super) digest: Option<Digest>,
    /// `None` from release 0.2.2.
    pub(super) skips: Option<Skips>,
}

#[derive(Clone, Debug)]
pub(crate) struct History {
    pub(super) store: Store,
    /// The cluster id and the identity of the first group, in hexadecimal.
    pub id: String,
    pub manifest: Manifest,
}

fn is_id(name: &str) -> bool {
    let is_number = |part: &str| part.len() >= 16 && part.bytes().all(|digit| digit.is_ascii_hexdigit());
    name.contains('-') && name.split('-').all(is_number)
}

fn manifest_name(id: &str) -> String {
    format!("{id}/manifest")
}

impl History {
    /// The history called `id`, or else the only one.
    pub(crate) fn select(store: &Store, program: Program, id: Option<&str>) -> Result<Self> {
        Self::only(store, program, &Self::candidates(store, id, None)?)
    }

    /// The history called `id`, or else all but those that the cluster `except` has written, oldest first.
    pub(crate) fn candidates(
        store: &Store,
        id: Option<&str>,
        except: Option<ClusterId>,
    ) -> Result<Vec<Self>> {
        if let Some(id) = id {
            return Ok(vec![Self::open(store, id)?]);
        }
        let is_other = |id: &String| except.is_none_or(|cluster| !id.starts_with(&format!("{cluster}-")));
        let ids = store.directories()?.into_iter().filter(|name| is_id(name) && is_other(name));
        // Deleting a history may leave its empty directories.
        let opened = ids.map(|id| Self::open(store, &id)).filter(|it| !matches!(it, Err(Error::Missing(_))));
        let mut all = opened.collect::<Result<Vec<_>>>()?;
        all.sort_by_key(|history| history.manifest.created_at);
        Ok(all)
    }

    pub(crate) fn only(store: &Store, program: Program, found: &[Self]) -> Result<Self> {
        let why = match found {
            [only] if only.manifest.program == program.name => return Ok(only.clone()),
            [only] => format!("belongs to the program {:?}", only.manifest.program),
            [] => "holds no archive".into(),
            several => {
                let list: Vec<_> = several.iter().map(Self::describe).collect();
                let flags = "--history, or --restore-history for serve";
                format!("holds several histories; select one of {} with {flags}", list.join(", "))
            }
        };
        Err(Error::Unrestorable(format!("{} {why}", store.url(""))))
    }

    /// See [`Store::retrying`].
    pub(crate) fn retrying(self) -> Self {
        Self { store: self.store.retrying(), ..self }
    }

    pub(crate) fn describe(&self) -> String {
        format!("{} (cluster {}, since {})", self.id, self.manifest.cluster, utc(self.manifest.created_at))
    }

    /// Falls back to the copy of the manifest in a base.
    fn open(store: &Store, id: &str) -> Result<Self> {
        let lost = match Self::from_manifest(store, id) {
            Err(error) if error.is_loss() => error,
            opened => return opened,
        };
        let unknown = Self { store: store.clone(), id: id.into(), manifest: Manifest::default() };
        // Programs number their groups from 0 or from 1.
        for group in [0, 1].map(GroupId) {
            if let Some(base) = unknown.list(group, Kind::Base, Slot::ZERO)?.pop() {
                let BaseHeader { manifest, .. } = unknown.read(&base, |mut from| read_header(&mut from))?;
                return Ok(Self { manifest: Manifest { created_at: base.time, ..manifest }, ..unknown });
            }
        }
        Err(lost)
    }

    fn from_manifest(store: &Store, id: &str) -> Result<Self> {
        let name = manifest_name(id);
        let manifest = read_header(&mut store.without_keys().read(&name)?);
        let manifest = manifest.map_err(|error| Error::reading(&store.url(&name), error))?;
        let manifest = Manifest { created_at: store.modified(&name)?, ..manifest };
        Ok(Self { store: store.clone(), id: id.into(), manifest })
    }

    /// Writes the manifest, unless it is there and intact.
    pub(super) fn create(&self) -> io::Result<()> {
        match Self::from_manifest(&self.store, &self.id) {
            Err(error) if error.is_loss() => {
                let mut to = self.store.without_keys().create(&manifest_name(&self.id))?;
                write_header(&mut to, &self.manifest)?;
                Ok(to.finish().map(drop)?)
            }
            opened => Ok(opened.map(drop)?),
        }
    }

    pub(super) fn name(&self, object: &Object) -> String {
        format!("{}/{}/{}", self.id, object.kind.directory(object.group), object.file_name())
    }

    pub(crate) fn url(&self, object: &Object) -> String {
        self.store.url(&self.name(object))
    }

    /// The objects that end at `from` or later, ordered by their last slot.
    pub(super) fn list(&self, group: GroupId, kind: Kind, from: Slot) -> Result<Vec<Object>> {
        let directory = format!("{}/{}", self.id, kind.directory(group));
        let mut objects =
            self.store.list(&directory, &Object::prefix(from), |it| Object::parse(kind, group, it))?;
        objects.sort_unstable_by_key(|object| (object.last, object.time));
        Ok(objects)
    }

    pub(super) fn catalog(&self, group: GroupId) -> Result<Catalog> {
        let list = |kind| self.list(group, kind, Slot::ZERO);
        Ok(Catalog::new(group, list(Kind::Base)?, list(Kind::Segment)?, list(Kind::Gap)?))
    }

    pub(super) fn disputes(&self, group: GroupId) -> Result<Disputes> {
        let suspected = self.list(group, Kind::Suspected, Slot::ZERO)?;
        // Few groups have ever had one, and their leaders ask often.
        if suspected.is_empty() {
            return Ok(Disputes::default());
        }
        Ok(Disputes::of(&suspected, &self.list(group, Kind::Cleared, Slot::ZERO)?))
    }

    /// One for each group.
    pub(crate) fn catalogs(&self) -> Result<Vec<Catalog>> {
        let catalogs = self.manifest.groups.iter().map(|group| self.catalog(*group));
        let mut catalogs = catalogs.collect::<Result<Vec<_>>>()?;
        for catalog in &mut catalogs {
            catalog.skips = self.latest_skips(catalog)?;
            catalog.bases = self.without_overruled(&catalog.bases, &catalog.skips)?;
            catalog.disputes = self.disputes(catalog.group)?;
            catalog.omit_suspect_bases();
        }
        let mut segments: Vec<_> = catalogs.iter().flat_map(|catalog| &catalog.segments).collect();
        segments.sort_unstable_by_key(|segment| segment.time);
        let times =
            catalogs.iter().map(|catalog| self.idle_until(catalog, &segments)).collect::<Result<Vec<_>>>()?;
        catalogs.iter_mut().zip(times).for_each(|(catalog, time)| catalog.idle_until = time);
        Ok(catalogs)
    }

    /// An overruled uploader gets no further entries, so the last segment is from one that knew all decisions.
    fn latest_skips(&self, catalog: &Catalog) -> Result<Skips> {
        for segment in catalog.segments.iter().rev() {
            match self.segment_header(segment) {
                Err(error) if error.is_loss() => {}
                // A listing needs no key.
                Err(Error::Key(..)) => break,
                header => return Ok(header?.skips),
            }
        }
        Ok(Skips::default())
    }

    /// Omits the bases whose state is known to include one of the skipped commands.
    pub(super) fn without_overruled(&self, bases: &[Object], skips: &Skips) -> Result<Vec<Object>> {
        let mut kept = Vec::new();
        for base in bases {
            let is_overruled = skips.overrule(&Skips::default(), base.last)
                && match self.read(base, |mut from| read_header::<BaseHeader>(&mut from)) {
                    Err(error) if error.is_loss() || matches!(error, Error::Key(..)) => false,
                    header => header?.skips.is_some_and(|theirs| skips.overrule(&theirs, base.last)),
                };
            kept.extend((!is_overruled).then_some(*base));
        }
        Ok(kept)
    }

    /// Bisects `segments`, which are ordered by time, for the last one that saw the group at its last restorable
    /// slot.
    fn idle_until(&self, catalog: &Catalog, segments: &[&Object]) -> Result<u64> {
        let Some(range) = catalog.ranges().pop() else { return Ok(0) };
        let mut low = segments.partition_point(|segment| segment.time <= range.to);
        let mut high = segments.len();
        let mut until = 0;
        let mut middle = high.saturating_sub(1);
        while low < high {
            let segment = segments[middle];
            let chosen = match self.segment_header(segment) {
                Err(error) if error.is_loss() => None,
                header => header?.chosen.remove(&catalog.group),
            };
            if chosen == Some(range.last) {
                until = segment.time;
                low = middle + 1;
            } else {
                high = middle;
            }
            middle = low.midpoint(high);
        }
        Ok(until)
    }

    fn read<T>(&self, object: &Object, parse: impl FnOnce(Reader) -> io::Result<T>) -> Result<T> {
        parse(self.store.read(&self.name(object))?).map_err(|error| Error::reading(&self.url(object), error))
    }

    pub(crate) fn base(&self, base: &Object) -> Result<Base> {
        self.read(base, |mut reader| {
            let BaseHeader { digest, .. } = read_header(&mut reader)?;
            Ok(Base { digest, reader, url: self.url(base) })
        })
    }

    pub(super) fn segment(&self, segment: &Object) -> Result<Segment> {
        self.read(segment, |from| Segment::read(from, segment.first))
    }

    pub(super) fn segment_header(&self, segment: &Object) -> Result<segment::Header> {
        self.read(segment, |mut from| read_header(&mut from))
    }

    /// Whether a restore could download the object.
    pub(super) fn is_readable(&self, object: &Object) -> Result<bool> {
        match self.store.probe(&self.name(object)) {
            Err(error) if error.is_loss() => Ok(false),
            probed => probed.map(|()| true),
        }
    }

    /// Returns the stored size.
    pub(super) fn write(
        &self,
        object: &Object,
        header: &impl Serialize,
        content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<u64> {
        let mut to = self.store.create(&self.name(object))?;
        write_header(&mut to, header)?;
        content(&mut to)?;
        Ok(to.finish()?)
    }
}

/// The snapshot in a base.
pub(crate) struct Base {
    pub digest: Option<Digest>,
    reader: Reader,
    url: String,
}

impl Base {
    /// The stored bytes that have been consumed.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.reader.read_bytes()
    }

    /// Verifies the rest of the object. Also returns the error of an earlier read.
    pub(crate) fn finish(mut self) -> Result<()> {
        io::copy(&mut self.reader, &mut io::sink())
            .map(drop)
            .map_err(|error| Error::reading(&self.url, error))
    }
}

impl Read for Base {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer)
    }
}
