//! The interface from a script to the store.

use bytes::BytesMut;

use super::{memory::MemoryGate, options::Version};

/// Executes the commands that a script issues.
pub trait Host {
    /// Executes a `redis.call`. `arguments` starts with the command name. Appends the reply, which may be an
    /// error, as RESP3. If a command's reply has a different *structure* in RESP2, the host must use the
    /// structure for `version`; the interpreter translates only the value types.
    ///
    /// Returns the cost of the command in steps, which is charged to the script.
    fn call(&mut self, arguments: &[&[u8]], version: Version, reply: &mut BytesMut) -> u64;

    /// Answers `redis.acl_check_cmd`: whether the script's user may run this command, or `None` if there is
    /// no such command. Also returns the cost in steps.
    fn is_permitted(&mut self, arguments: &[&[u8]]) -> (Option<bool>, u64) {
        let _ = arguments;
        (Some(true), 0)
    }

    /// The extra steps to charge for each call of a standard library function, on top of what the function
    /// itself charges. The call overhead is several times that of an instruction.
    fn library_call_steps(&self) -> u64 {
        0
    }

    /// The limit on the live data of a run in bytes, capped at 2 GiB. Garbage that has not been collected yet
    /// may add a quarter to it. Replicas must use the same limit.
    fn memory_limit(&self) -> Option<u64> {
        None
    }

    /// The gate that the run must pass before it uses much memory. A run must not share a gate with a run
    /// that its own calls start.
    fn memory_gate(&self) -> Option<&'static MemoryGate> {
        None
    }

    /// For testing the collector: whether to collect garbage at every opportunity. No result depends on it.
    fn collects_eagerly(&self) -> bool {
        false
    }

    /// Receives a message from `redis.log`. `level` ranges from 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, message: &[u8]) {
        let _ = (level, message);
    }
}
