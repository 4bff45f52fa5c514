//! The services that only tests run, as one program, because each would be linked separately.
//! `PROGRAM` selects one.

mod kinds;
mod ledger;
mod totals;

use std::process::ExitCode;

fn main() -> ExitCode {
    match std::env::var("PROGRAM").as_deref() {
        Ok("kinds") => kinds::main(),
        Ok("ledger") => ledger::main(),
        other => panic!("PROGRAM must be kinds or ledger, but is {other:?}"),
    }
}
