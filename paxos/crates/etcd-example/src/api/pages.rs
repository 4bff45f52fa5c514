//! The pages of events that all streams of a node share.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use tokio::sync::Mutex;
use tonic::Result;

use super::node::{Api, LOCAL};
use crate::pb::{Event, KeyValue, Page};
use crate::store::Query;

const MAX_OUTLINE_BYTES: usize = 16 << 20;

#[derive(Default)]
pub(super) struct Pages {
    /// Most streams are up to date, and need the same page.
    newest: Mutex<Arc<Page>>,
    /// The others read one page at a time, because that takes several times its size.
    older: Mutex<Arc<Page>>,
    outlines: Mutex<Outlines>,
}

/// Recent pages without their values, by their last revision. A stream that is behind skips those that do not concern it.
#[derive(Default)]
struct Outlines {
    pages: BTreeMap<i64, Arc<Page>>,
    bytes: usize,
}

impl Pages {
    /// The page with the revision `from`, unless that is compacted. It lacks its values if no event `is_wanted`.
    pub(super) async fn get(
        &self,
        api: &Api,
        from: i64,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Result<Arc<Page>> {
        let mut page = self.newest.lock().await;
        if from < page.from {
            drop(page);
            if let Some(outline) = self.unwanted(from, &is_wanted).await {
                return Ok(outline);
            }
            page = self.older.lock().await;
            // Another stream may have read the page meanwhile.
            if let Some(outline) = self.unwanted(from, &is_wanted).await {
                return Ok(outline);
            }
        }
        if !(page.from..=page.through).contains(&from) {
            *page = Arc::new(api.query_for_stream(LOCAL, Query::Events { from }).await?);
            self.outlines.lock().await.add(&page);
        }
        Ok(Arc::clone(&page))
    }

    async fn unwanted(&self, from: i64, is_wanted: impl Fn(&Event) -> bool) -> Option<Arc<Page>> {
        let outline = Arc::clone(self.outlines.lock().await.pages.range(from..).next()?.1);
        (outline.from <= from && !outline.events.iter().any(is_wanted)).then_some(outline)
    }
}

impl Outlines {
    fn add(&mut self, page: &Page) {
        let strip = |event: &Event| {
            // A slice would keep the whole page in memory.
            let kv = event
                .kv
                .as_ref()
                .map(|kv| KeyValue { key: Bytes::copy_from_slice(&kv.key), ..KeyValue::default() });
            Event { r#type: event.r#type, kv, prev_kv: None }
        };
        let outline = Page { events: page.events.iter().map(strip).collect(), ..*page };
        self.bytes += size(&outline);
        self.bytes -= self.pages.insert(page.through, outline.into()).as_deref().map_or(0, size);
        while self.bytes > MAX_OUTLINE_BYTES
            && let Some((_, oldest)) = self.pages.pop_first()
        {
            self.bytes -= size(&oldest);
        }
    }
}

fn size(outline: &Page) -> usize {
    let keys = outline.events.iter().flat_map(|event| &event.kv);
    size_of::<Page>() + keys.map(|kv| size_of::<Event>() + kv.key.len()).sum::<usize>()
}
