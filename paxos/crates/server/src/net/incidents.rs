//! Makes it known that a port has reached a limit.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{sync::Notify, time::sleep};

/// How long an alarm outlasts its last incident, at least.
const ALARM_DURATION: Duration = Duration::from_secs(10);

/// The times that clients have suffered from one kind of limit, on any port of a node.
#[derive(Debug, Default)]
pub(crate) struct Incidents {
    count: AtomicU64,
    /// The first one that has not been reported.
    text: Mutex<Option<String>>,
    recorded: Notify,
}

impl Incidents {
    pub(crate) fn record(&self, describe: impl FnOnce() -> String) {
        self.count.fetch_add(1, Relaxed);
        self.text.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(describe);
        self.recorded.notify_one();
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// Keeps an alarm up to date. Never returns.
    pub(crate) async fn report(&self, set_alarm: impl Fn(Option<String>)) {
        loop {
            self.recorded.notified().await;
            while let Some(text) = self.take_text() {
                set_alarm(Some(text));
                sleep(ALARM_DURATION).await;
            }
            set_alarm(None);
        }
    }

    fn take_text(&self) -> Option<String> {
        self.text.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::pending};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_alarm_lasts_while_incidents_recur() {
        let incidents = Incidents::default();
        let alarm = RefCell::new(None);
        let scenario = async {
            for _ in 0..10 {
                incidents.record(|| "full".into());
                sleep(ALARM_DURATION / 3).await;
                assert_eq!(alarm.borrow().as_deref(), Some("full"));
            }
            sleep(2 * ALARM_DURATION).await;
            assert_eq!((alarm.take(), incidents.count()), (None, 10));
        };
        let report = async {
            incidents.report(|text| _ = alarm.replace(text)).await;
            pending::<()>().await;
        };
        tokio::select! {
            () = scenario => {}
            () = report => {}
        }
    }
}
