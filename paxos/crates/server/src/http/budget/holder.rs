//! What a connection and its port may do to a call.

pub(crate) trait Holder: Send + Sync {
    /// Each call of this counts a stall, unless the client has made progress since the last one.
    fn inspect(&self) -> Holding;

    /// Ends it for lack of memory.
    fn shed(&self);

    /// Wakes the task that serves it.
    fn wake(&self);
}

/// A call at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holding {
    pub(super) bytes: usize,
    /// False for a call that is being executed, or is quiet.
    pub(super) awaits_client: bool,
    pub(super) stalls: u32,
    pub(super) has_ended: bool,
}
