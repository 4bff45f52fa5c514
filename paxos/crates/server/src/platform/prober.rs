//! Asks a peer port which node it belongs to.

use std::{io, sync::Arc, time::Duration};

use paxos_transports::tcp::Security;

use super::interface::{Answer, Platform};

#[derive(Clone, Debug)]
pub(crate) struct Prober {
    pub platform: Arc<dyn Platform>,
    pub security: Security,
}

impl Prober {
    pub(crate) async fn who_is_at(&self, address: &str, timeout: Duration) -> io::Result<Answer> {
        self.platform.who_is_at(&self.security, address, timeout).await
    }
}
