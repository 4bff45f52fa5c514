//! An engine in memory.

use std::{io, sync::Mutex};

use bytes::Bytes;

use super::{
    engine::{Engine, EnginePlugin, EngineView, Scan, Visit},
    layers::{Cursor, Layers},
    lock::lock,
};

/// Keeps the state in memory. The log and snapshots make it durable.
pub static MEMORY: EnginePlugin =
    EnginePlugin { is_durable: false, ..EnginePlugin::new("memory", |_| Ok(Box::<Memory>::default())) };

#[derive(Default)]
struct Memory(Mutex<Layers>);

impl Engine for Memory {
    fn view(&self) -> io::Result<Box<dyn EngineView>> {
        Ok(Box::new(lock(&self.0).clone()))
    }

    fn commit(&self, batch: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        let changes =
            batch.iter().map(|(key, value)| (Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice)));
        lock(&self.0).add(changes.collect(), false);
        Ok(())
    }
}

impl EngineView for Layers {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.get(key).and_then(|value| value.as_deref().map(Vec::from)))
    }

    fn scan(&self, scan: Scan<'_>, visit: &mut Visit<'_>) -> io::Result<()> {
        Cursor::scan(self.sources().collect(), scan, visit)
    }
}
