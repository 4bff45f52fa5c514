//! Contains the panics of state machines, stores and transports.

use std::{
    any::Any,
    boxed::Box,
    format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::String,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// Runs `call`, converting a panic into an error that holds `what` and the panic message.
pub(crate) fn caught<T>(what: &str, call: impl FnOnce() -> T) -> Result<T, String> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(value) => Ok(value),
        Err(panic) => Err(describe(what, panic)),
    }
}

#[cold]
fn describe(what: &str, panic: Box<dyn Any + Send>) -> String {
    let message = panic.downcast_ref::<&str>().copied();
    let message = message.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("{what}: {}", message.unwrap_or("no message"))
}

/// Locks `mutex`, even if a thread has panicked while holding it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
