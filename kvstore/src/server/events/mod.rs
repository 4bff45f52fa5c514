//! What happens to keys, told to those on this node who listen: subscribers to keyspace events, and clients that wait for a
//! key. The groups' machines [feed](crate::machine::events) it to a task of its own: they wait for nobody.

mod setting;
mod watches;

use std::time::Duration;

use futures_util::future::join_all;

pub use self::setting::KeyspaceEvents;
pub(super) use self::watches::{Interest, Watch, Watches};
use super::{Shared, tracking};
use crate::machine::events::{Classes, Event, Feed, Heard};

/// After so many events everything else on the thread has its turn.
const EVENTS_AT_ONCE: usize = 256;

/// When a group is asked again that did not answer.
const RETRY: Duration = Duration::from_secs(1);

/// Tells what happens, for ever.
pub(super) async fn watch(shared: &Shared) {
    shared.choose_events();
    let groups = || 0..shared.groups.len();
    tokio::join!(
        tell(shared),
        join_all(groups().map(|group| begin(shared, group))),
        join_all(groups().map(|group| tracking::watch(shared, group))),
    );
}

/// From now on what a group tells is new: until here this node was only catching up.
async fn begin(shared: &Shared, group: usize) {
    while crate::machine::events::mark_caught_up(&shared.groups[group]).await.is_err() {
        tokio::time::sleep(RETRY).await;
    }
}

async fn tell(shared: &Shared) {
    loop {
        for heard in shared.feed().next().await.chunks(EVENTS_AT_ONCE) {
            heard.iter().for_each(|heard| shared.hear(heard));
            shared.tell_of_changes(heard);
            tokio::task::yield_now().await;
        }
    }
}

impl Shared {
    /// Hears what the groups' machines say that were made with this.
    pub fn listen_to(&self, feed: Feed) {
        let _ = self.feed.set(feed);
    }

    fn feed(&self) -> &Feed {
        self.feed.get_or_init(Feed::default)
    }

    /// Has the machines note what somebody on this node wants to hear.
    pub(super) fn choose_events(&self) {
        // One after the other: so the last one knows of everybody.
        let _turn = self.watches.hold();
        let watched = if self.watches.are_there() { Classes::ALL } else { Classes::NONE };
        let tracked = if self.tracking.clients() > 0 { Classes::CHANGES } else { Classes::NONE };
        self.feed().want(self.tuning.keyspace_events().wanted().and(watched).and(tracked));
    }

    /// Whether somebody on this node waits for what others write, so that it should learn of that at once.
    pub(super) fn waits_for_writes(&self) -> bool {
        let tells = self.tuning.keyspace_events().wanted() != Classes::NONE || self.pubsub.scripts_publish();
        self.watches.are_expected() || self.tracking.clients() > 0 || (tells && self.pubsub.clients() > 0)
    }

    fn hear(&self, Heard { event, is_new }: &Heard) {
        match event {
            Event::Reset => self.watches.wake_all(),
            Event::Published { is_sharded, channel, message } if *is_new => {
                self.pubsub.deliver_of_script(*is_sharded, channel, message);
            }
            Event::Published { .. } => {}
            Event::Key { class, name, database, key, .. } => {
                self.watches.wake(*class, *database, key);
                let setting = self.tuning.keyspace_events();
                if *is_new && setting.tells_of(*class) && self.pubsub.clients() > 0 {
                    if setting.tells_keys() {
                        let channel = [format!("__keyspace@{database}__:").as_bytes(), key].concat();
                        self.pubsub.deliver(false, &channel, name.as_bytes());
                    }
                    if setting.tells_events() {
                        self.pubsub.deliver(false, format!("__keyevent@{database}__:{name}").as_bytes(), key);
                    }
                }
            }
        }
    }
}
