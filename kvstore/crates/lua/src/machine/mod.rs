//! The virtual machine. `state` holds the data of a run. The other modules are functions on that state, in
//! layers from the bottom up: `errors`, `calls`, `operators` and `coroutine`, `fast_path`, `execute`.

pub(crate) mod calls;
pub(crate) mod coroutine;
mod errors;
mod execute;
mod fast_path;
pub(crate) mod operators;
mod state;

pub(crate) use self::{
    errors::{
        called_name, check_writable, innermost_line, library_error, location, operation_error, wrong_argument,
    },
    execute::execute,
    state::{Arguments, Callable, Heap, Machine, Native},
};
