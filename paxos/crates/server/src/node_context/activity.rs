//! What automatic membership is doing on this node, for `status` and the log.

use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct Activity {
    pub(crate) planner: Line,
    pub(crate) rebuild: Line,
}

impl Activity {
    pub(crate) fn lines(&self) -> Vec<String> {
        [&self.planner, &self.rebuild].iter().filter_map(|line| line.0.borrow().clone()).collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Line(watch::Sender<Option<String>>);

impl Line {
    pub(crate) fn set(&self, text: String) {
        if self.0.borrow().as_ref() != Some(&text) {
            tracing::info!("automatic membership: {text}");
            self.0.send_replace(Some(text));
        }
    }

    pub(crate) fn clear(&self) {
        self.0.send_replace(None);
    }
}
