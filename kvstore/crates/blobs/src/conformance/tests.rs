//! For each requirement, a store that violates only it.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;

use super::*;
use crate::MemoryBlobs;

#[derive(Debug)]
struct Wrong(&'static str, Arc<dyn BlobStore>);

impl BlobStore for Wrong {
    fn put(&self, blobs: &[(BlobId, &[u8])]) -> io::Result<()> {
        match (self.0, blobs) {
            ("cuts large puts", _) => self.1.put(&blobs[..blobs.len().min(1_000)]),
            ("cuts large blobs", [(id, blob)]) => self.1.put(&[(*id, &blob[..blob.len().min(1 << 16)])]),
            ("takes empty for absent", [(_, [])]) => Ok(()),
            ("syncs only puts", _) => self.1.put(blobs).and_then(|()| self.1.sync()),
            _ => self.1.put(blobs),
        }
    }

    fn get(&self, id: BlobId) -> io::Result<Option<Bytes>> {
        self.1.get(id)
    }

    fn delete(&self, ids: &[BlobId]) -> io::Result<()> {
        match self.0 {
            "rejects unknown ids" if ids.iter().any(|id| matches!(self.get(*id), Ok(None))) => {
                Err(io::ErrorKind::NotFound.into())
            }
            "cuts large deletes" => self.1.delete(&ids[..ids.len().min(1_000)]),
            _ => self.1.delete(ids),
        }
    }

    fn sync(&self) -> io::Result<()> {
        if self.0.contains("syncs") { Ok(()) } else { self.1.sync() }
    }

    fn list(&self, from: BlobId, limit: usize) -> io::Result<Vec<BlobId>> {
        let mut ids = self.1.list(from, if self.0 == "ignores the limit" { usize::MAX } else { limit })?;
        if self.0 == "lists out of order" && ids.len() > 2 {
            ids.swap(0, 1);
        }
        Ok(ids)
    }

    fn disk_usage(&self) -> io::Result<u64> {
        if self.0 == "reports no usage" { Ok(0) } else { self.1.disk_usage() }
    }

    fn reclaim(&self) -> io::Result<()> {
        if self.0 == "removes on its own" { self.1.delete(&list(self, 3)) } else { self.1.reclaim() }
    }
}

fn failure(check: impl FnOnce()) -> Option<String> {
    let panic = catch_unwind(AssertUnwindSafe(check)).err()?;
    panic.downcast_ref::<String>().cloned().or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string))
}

#[test]
#[ignore = "slow"]
fn each_mistake_is_named() {
    for (mistake, expected) in [
        ("cuts large puts", "a large put is complete"),
        ("cuts large blobs", "the length of blob 1048576"),
        ("takes empty for absent", "the length of blob 0"),
        ("rejects unknown ids", "delete ignores unknown ids"),
        ("cuts large deletes", "a large delete is complete"),
        ("ignores the limit", "stops at `limit`"),
        ("lists out of order", "ascending order"),
        ("reports no usage", "disk_usage counts"),
        ("removes on its own", "the length of blob 1 of group 3"),
    ] {
        let failure = failure(|| check(&Wrong(mistake, Arc::new(MemoryBlobs::new()))));
        assert!(failure.as_ref().is_some_and(|why| why.contains(expected)), "{mistake}: {failure:?}");
    }
}

#[cfg(all(feature = "fjall", feature = "redb"))]
mod power {
    use super::*;
    use crate::Engine;

    fn run(test: &str, engine: Engine, mistake: &'static str, expected: Option<&str>) {
        let is_traced = std::cell::Cell::new(false);
        let open = |directory: &Path| {
            is_traced.set(true);
            Ok(Arc::new(Wrong(mistake, engine.open(directory)?)) as _)
        };
        match (
            failure(|| check_power_failures(&format!("conformance::tests::power::{test}"), open)),
            expected,
        ) {
            (Some(why), Some(expected)) => assert!(why.contains(expected), "{why}"),
            (failure, _) => assert_eq!(failure.as_deref(), expected.filter(|_| is_traced.get())),
        }
    }

    #[test]
    #[ignore = "needs tools"]
    fn fjall_is_durable() {
        run("fjall_is_durable", Engine::Fjall, "", None);
    }

    #[test]
    #[ignore = "needs tools"]
    fn redb_is_durable() {
        run("redb_is_durable", Engine::Redb, "", None);
    }

    #[test]
    #[ignore = "needs tools"]
    fn a_missing_sync_is_found() {
        run("a_missing_sync_is_found", Engine::Redb, "never syncs", Some("after a synced put"));
    }

    #[test]
    #[ignore = "needs tools"]
    fn an_unsynced_delete_is_found() {
        run("an_unsynced_delete_is_found", Engine::Redb, "syncs only puts", Some("after a synced delete"));
    }
}
