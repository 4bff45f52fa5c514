//! The parts of the operators' port that depend on the program.

use async_trait::async_trait;
use serde_json::{Value, json};

use crate::{admin::Report, http::PoolEvent};

/// A program's part of the web page.
#[async_trait]
pub trait Page: Send + Sync {
    /// JavaScript that defines `usageCards(usage, placement)` and `charts(history, reports)`.
    fn script(&self) -> &'static str;

    /// The `usage` and the `history` for that script, given this node's report.
    async fn data(&self, own: &Report) -> (Value, Value);

    /// Observes the connections of the page's port.
    fn on_http(&self, _event: PoolEvent) {}
}

pub(super) struct StandardPage;

#[async_trait]
impl Page for StandardPage {
    fn script(&self) -> &'static str {
        include_str!("../http/page.js")
    }

    async fn data(&self, own: &Report) -> (Value, Value) {
        let applied: u64 = own.groups.iter().map(|group| group.applied).sum();
        (json!({"version": own.level, "applied": applied}), Value::Null)
    }
}
