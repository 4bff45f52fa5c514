//! The body of a crash test.

use std::path::Path;

use super::{Verdict, kills_lose_nothing, power_failures_lose_nothing, run_as_test};
use crate::storage::{Owner, Storage, StorageError};

/// Used by [`storage_crash_conformance!`](crate::storage_crash_conformance). `test` is the test's full path,
/// including its crate. The second copy of the test binary is asked to run that test.
pub fn run_crash_check<S: Storage>(
    property: &str,
    test: &str,
    open: impl Fn(&Path, Owner) -> Result<S, StorageError>,
) {
    let test = test.split_once("::").map_or(test, |(_, path)| path);
    run_as_test(test, |arguments| match property {
        "kills" => kills_lose_nothing(arguments, open).map(|()| Verdict::Holds),
        _ => power_failures_lose_nothing(arguments, open),
    });
}
