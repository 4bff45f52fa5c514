//! Resolves the names of peers, although DNS is slow or down.
//!
//! Each attempt begins a lookup on a thread of its own, and takes the first answer of any. If that takes long or fails, it uses the
//! previous answer. The handshake shows whether the right node is still there.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, ToSocketAddrs as _},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use tokio::{
    sync::{Semaphore, oneshot, watch},
    time::sleep,
};

use crate::lock::locked;

/// How long a lookup may delay a connection to a known address.
const MAX_DELAY: Duration = Duration::from_millis(250);
/// For each name. The system's resolver gives up long before this many hang.
const MAX_LOOKUPS: usize = 64;
const MAX_NAMES: usize = 4_096;

static NAMES: Mutex<BTreeMap<String, Arc<Name>>> = Mutex::new(BTreeMap::new());

struct Name {
    /// Empty until a lookup has succeeded.
    known: watch::Sender<Vec<SocketAddr>>,
    lookups: Arc<Semaphore>,
}

pub(super) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    let name = {
        let mut names = locked(&NAMES);
        if names.len() >= MAX_NAMES {
            names.pop_first();
        }
        Arc::clone(names.entry(address.into()).or_insert_with(Name::new))
    };
    let address = address.to_owned();
    name.resolve(move || Ok(address.to_socket_addrs()?.collect())).await
}

impl Name {
    fn new() -> Arc<Self> {
        Arc::new(Self { known: watch::Sender::default(), lookups: Arc::new(Semaphore::new(MAX_LOOKUPS)) })
    }

    async fn resolve(
        &self,
        look_up: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut answers = self.known.subscribe();
        let is_known = !answers.borrow().is_empty();
        let (fail, failed) = oneshot::channel();
        if let Ok(permit) = Arc::clone(&self.lookups).try_acquire_owned() {
            let known = self.known.clone();
            thread::Builder::new().name("paxos-dns".into()).spawn(move || {
                match look_up() {
                    Ok(addresses) => drop(known.send_replace(addresses)),
                    Err(error) => drop(fail.send(error)),
                }
                drop(permit);
            })?;
        }
        tokio::select! {
            biased;
            _ = answers.changed() => {}
            Ok(error) = failed => if !is_known { return Err(error) },
            () = sleep(MAX_DELAY), if is_known => {}
        }
        Ok(self.known.borrow().clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_lookup_that_hangs_delays_no_other_and_a_known_address_outlasts_an_outage() {
        let at = |port| vec![SocketAddr::from(([127, 0, 0, 1], port))];
        let name = Name::new();
        let fail = || Err(io::Error::other("no answer"));
        assert!(name.resolve(fail).await.is_err());
        let (release, released) = mpsc::channel();
        assert!(name.resolve(move || Ok(released.recv().unwrap())).now_or_never().is_none());
        assert_eq!(name.resolve(move || Ok(at(1))).await.unwrap(), at(1));
        assert_eq!(name.resolve(fail).await.unwrap(), at(1));
        let (_never, hanging) = mpsc::channel();
        assert_eq!(name.resolve(move || hanging.recv().map_err(io::Error::other)).await.unwrap(), at(1));

        let mut answers = name.known.subscribe();
        release.send(at(2)).unwrap();
        answers.changed().await.unwrap();
        assert_eq!(
            name.resolve(fail).await.unwrap(),
            at(2),
            "an answer counts although nobody has waited for it"
        );
    }
}
