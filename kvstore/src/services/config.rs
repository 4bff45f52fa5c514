//! Stores the changes of `CONFIG SET` in the first group, and applies them to this node.
//!
//! A stored value overrides the node's flag, which overrides the default. Before cluster version 4 nothing
//! can be stored, so a change applies only to the node that receives it, until that node restarts. Removing
//! a stored value would not reach such a change, so `CONFIG RESET` also stores a marker.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use kvstore_engine::{Operation, Reply, Settings as Stored, changes::ChangeSettings, op};
use paxos::{internal::SmallMap, node::Read};

use super::{
    changes,
    events::{Consumer, EventFilter},
};
use crate::{
    cluster::{Cluster, LOCAL, VersionError},
    coordinator::{Caller, Coordinator, Quota, RequestError},
    settings::{Setting, Tuning},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often a leader checks whether a group has missed a setting of the change stream.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) const RELOAD_SETTINGS_REQUEST: &[u8] = b"reload-settings";

type Values = SmallMap<&'static str, String>;

#[derive(Debug)]
pub(crate) struct Config {
    cluster: Arc<Cluster>,
    coordinator: Arc<Coordinator>,
    tuning: Arc<Tuning>,
    filter: Arc<EventFilter>,
    quota: Arc<Quota>,
    /// The values of all settings at startup.
    initial: Values,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    stored: Stored,
    /// The values that replace the initial ones: those of `stored`, and those set before cluster version 4.
    overrides: Values,
}

impl Config {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        coordinator: Arc<Coordinator>,
        tuning: Arc<Tuning>,
        filter: Arc<EventFilter>,
        quota: Arc<Quota>,
    ) -> Self {
        let initial = |it: &Setting| (it.name, it.value_in(&tuning).unwrap_or_else(|| it.default.to_owned()));
        let initial = Setting::all().map(initial).collect();
        Self { cluster, coordinator, tuning, filter, quota, initial, state: Mutex::default() }
    }

    pub(crate) fn get(&self, setting: &Setting) -> String {
        let overridden = || self.lock().overrides.get(setting.name).cloned();
        setting.value_in(&self.tuning).or_else(overridden).unwrap_or_else(|| setting.default.to_owned())
    }

    /// The names of the settings that `CONFIG SET` has overridden.
    pub(crate) fn overridden(&self) -> Vec<&'static str> {
        self.lock().overrides.keys().copied().collect()
    }

    /// Changes settings atomically. The values come from [`Setting::check`].
    pub(crate) async fn set(&self, changes: &[(&'static Setting, String)]) -> Result<(), RequestError> {
        let of_stream = changes.iter().find(|(setting, _)| setting.is_of_change_stream());
        if let Some((setting, _)) = of_stream {
            self.coordinator.require(setting.name, &op::CONFIGURE_CHANGES).await?;
        }
        if changes.iter().any(|(setting, value)| setting.name == ChangeSettings::KEYS && !value.is_empty()) {
            changes::check_names(&self.cluster, &self.coordinator).await?;
        }
        let operands =
            changes.iter().flat_map(|(setting, value)| [setting.name.as_bytes(), value.as_bytes()]);
        let is_stored = self.store(&op::SET_SETTINGS, operands.collect()).await?;
        if !is_stored {
            tracing::warn!("CONFIG SET changes only this node until the cluster reaches version 4");
            changes.iter().for_each(|(setting, value)| self.apply(&mut self.lock(), setting, Some(value)));
        }
        if of_stream.is_some() {
            changes::copy_to_all(&self.cluster, &self.coordinator).await?;
        }
        Ok(())
    }

    /// Removes the overrides of `settings`, so that each node uses its flag or the default again.
    pub(crate) async fn reset(&self, settings: &[&'static Setting]) -> Result<(), RequestError> {
        let of_stream = settings.iter().find(|setting| setting.is_of_change_stream());
        if let Some(setting) = of_stream {
            self.coordinator.require(setting.name, &op::CONFIGURE_CHANGES).await?;
        }
        let markers: Vec<_> = settings.iter().map(|setting| setting.reset_marker()).collect();
        let operands = markers.iter().flat_map(|marker| [marker.as_bytes(), b"yes"]);
        if self.store(&op::SET_SETTINGS, operands.collect()).await? {
            self.store(&op::RESET_SETTINGS, settings.iter().map(|it| it.name.as_bytes()).collect()).await?;
        } else {
            settings.iter().for_each(|setting| self.apply(&mut self.lock(), setting, None));
        }
        if of_stream.is_some() {
            changes::copy_to_all(&self.cluster, &self.coordinator).await?;
        }
        Ok(())
    }

    /// Executes `operation` in the first group. Returns false if the cluster version does not allow that.
    async fn store(&self, operation: &Operation, operands: Vec<&[u8]>) -> Result<bool, RequestError> {
        let Self { cluster, coordinator, .. } = self;
        if let Err(error) = coordinator.require("config", operation).await {
            let is_blocked = matches!(cluster.version.check(operation.since), Err(VersionError::Blocked(_)));
            return if is_blocked { Ok(false) } else { Err(error) };
        }
        let request = coordinator.encode(Caller::default(), operation, operands);
        let reply =
            coordinator.submit_settings(request).await.map_err(|failure| coordinator.explain(&failure))?;
        if let Reply::Error(error) = Reply::of(&reply) {
            return Err(error.into());
        }
        // A node that misses the request finds the change with its next poll.
        let _ = tokio::join!(self.follow_change(), cluster.calls.call_all(&[RELOAD_SETTINGS_REQUEST]));
        Ok(true)
    }

    /// Never returns.
    pub(crate) async fn run(&self) {
        tokio::join!(self.poll(), self.repair_change_streams());
    }

    async fn repair_change_streams(&self) {
        loop {
            tokio::time::sleep(REPAIR_INTERVAL).await;
            let stored = self.lock().stored.clone();
            let was_set =
                |it: &Setting| stored.get(it.name).or_else(|| stored.get(&it.reset_marker())).is_some();
            if Setting::find(ChangeSettings::KEYS.as_bytes()).is_some_and(was_set) {
                changes::repair(&self.cluster, &self.coordinator, &stored).await;
            }
        }
    }

    async fn poll(&self) {
        loop {
            // Read the local replica first, so that a node that cannot reach a majority still applies the
            // settings that it has stored.
            self.reload(LOCAL).await;
            if !self.tuning.is_loaded() {
                self.refresh().await;
            }
            self.follow_derived_limit();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// With `--max-memory auto`, `maxmemory` follows the size of the container unless it is overridden.
    fn follow_derived_limit(&self) {
        let state = self.lock();
        if let Some(limit) =
            self.quota.memory.derived_limit().filter(|_| !state.overrides.contains_key("maxmemory"))
        {
            self.tuning.max_memory.set(limit);
        }
    }

    /// Puts a change into effect before `CONFIG SET` or `CONFIG RESET` replies.
    pub(crate) async fn follow_change(&self) {
        self.refresh().await;
        self.coordinator.settle_limits().await;
    }

    /// Applies every change that has been acknowledged on any node, if a majority is reachable.
    pub(crate) async fn refresh(&self) {
        if self.reload(Read::Linearizable).await {
            self.tuning.mark_loaded();
        }
    }

    /// Returns whether the read succeeded.
    async fn reload(&self, read: Read) -> bool {
        let Some(first) = self.cluster.replicas.first() else { return true };
        let known = self.lock().stored.revision();
        let changed = first.inspect(read, move |machine| {
            Some(machine.store().settings()).filter(|stored| stored.revision() > known).cloned()
        });
        let Ok(changed) = changed.await else { return false };
        let mut state = self.lock();
        // Concurrent reloads can finish in any order.
        if let Some(stored) = changed.filter(|stored| stored.revision() > state.stored.revision()) {
            for setting in Setting::all() {
                let names = [setting.name, &setting.reset_marker()];
                if names.iter().any(|name| stored.get(name) != state.stored.get(name)) {
                    self.apply(&mut state, setting, stored.get(setting.name));
                }
            }
            state.stored = stored;
        }
        true
    }

    /// Overrides a setting on this node, or with `None` returns it to its initial value.
    fn apply(&self, state: &mut State, setting: &Setting, value: Option<&str>) {
        let name = setting.name;
        let initial = self.initial.get(setting.name).map_or("", String::as_str);
        setting.apply(&self.tuning, value.unwrap_or(initial));
        if name == "maxmemory" && value.is_none() {
            // The container may have been resized since startup.
            self.quota.memory.derived_limit().inspect(|limit| self.tuning.max_memory.set(*limit));
        }
        self.filter.set(Consumer::Notifications, self.tuning.keyspace_events().classes());
        let is_limit_overridden =
            if name == "maxmemory" { value.is_some() } else { state.overrides.contains_key("maxmemory") };
        self.quota.memory.reconfigure(is_limit_overridden);
        let Some(value) = value else {
            if state.overrides.remove(name).is_some() {
                tracing::info!("CONFIG RESET has restored {name} to '{initial}'");
            }
            return;
        };
        state.overrides.insert(name, value.to_owned());
        if let Some(flag) = setting.flag.filter(|_| initial != setting.default && initial != value) {
            tracing::warn!(
                "--{flag} {initial} is ignored because CONFIG SET has set {name} to '{value}'; to use the flag \
                 again, run CONFIG RESET {name}"
            );
        } else {
            tracing::info!("CONFIG SET has set {name} to '{value}'");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
