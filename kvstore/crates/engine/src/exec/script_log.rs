//! `redis.log`.

/// The maximum number of bytes that one script may log, so that an infinite loop cannot fill the disk.
const MAX_BYTES: usize = 64 << 20;
/// The estimated size of a log line without its message.
const LINE_BYTES: usize = 128;

/// Writes the messages of one script to the node's log.
#[derive(Debug, Default)]
pub(crate) struct ScriptLog {
    bytes: usize,
}

impl ScriptLog {
    /// `level` ranges from 0 (debug) to 3 (warning).
    pub(crate) fn write(&mut self, level: u8, message: &[u8]) {
        if self.bytes > MAX_BYTES {
            return;
        }
        self.bytes += LINE_BYTES + message.len();
        if self.bytes > MAX_BYTES {
            return tracing::warn!("a script logged more than {MAX_BYTES} bytes; dropping the rest");
        }
        let message = String::from_utf8_lossy(message);
        match level {
            3 => tracing::warn!(%message, "redis.log"),
            2 => tracing::info!(%message, "redis.log"),
            _ => tracing::debug!(%message, "redis.log"),
        }
    }
}
