//! Notifications for systemd. They do nothing unless systemd started the process.

use std::time::Duration;

use sd_notify::NotifyState;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn notify(state: NotifyState<'_>) {
    let _ = sd_notify::notify(&[state]);
}

/// Reports `READY` at once, then keeps reporting the node's state as `STATUS` and pinging the watchdog.
///
/// `READY` must not wait for a majority: `systemctl start` would hang on the first node of a cluster.
pub(super) async fn supervise(describe: impl AsyncFn() -> &'static str, is_alive: impl Fn() -> bool) -> ! {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        std::future::pending::<!>().await;
    }
    notify(NotifyState::Ready);
    let status = async {
        let mut reported = None;
        loop {
            let status = describe().await;
            if reported.replace(status) != Some(status) {
                notify(NotifyState::Status(status));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        never = status => never,
        // Separate from `status`, which waits for groups that may be busy installing a snapshot.
        never = feed_watchdog(is_alive) => never,
    }
}

/// Pings the watchdog, at once and then periodically, whenever `is_alive` holds.
pub(super) async fn feed_watchdog(is_alive: impl Fn() -> bool) -> ! {
    let Some(timeout) = sd_notify::watchdog_enabled() else { std::future::pending::<!>().await };
    loop {
        if is_alive() {
            notify(NotifyState::Watchdog);
        }
        tokio::time::sleep(timeout / 3).await;
    }
}
