//! Function libraries, as `FUNCTION LOAD` creates them and `FCALL` calls them.
//!
//! A library has its own interpreters, and its top-level code runs once in each. Every call starts from the
//! state that this code left behind, so a call's changes to the library's local variables are discarded when
//! the call ends. If they were kept, replicas would diverge, because a read-only call runs on only one
//! replica.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;

use crate::{
    budget::{Budget, Exhausted, Fault, Limits},
    chunk::Chunk,
    compiler,
    header::{self, Flags, NoScript},
    host::Host,
    interpreter::{Interpreter, Invocation, error_message},
    library::{self, Environment, Registered, Registry},
    machine::{Heap, Machine, calls::call_value, execute},
    options::{Dialect, Options, Version},
    thread::Thread,
    value::Value,
};

/// The approximate memory use of an interpreter with its standard library.
const INTERPRETER_BYTES: u64 = 64 << 10;

/// A library keeps one interpreter for writes, and one for a read that runs in parallel with them.
const MAX_IDLE_INTERPRETERS: usize = 2;

/// A function that a library has registered.
#[derive(Debug)]
pub struct Function(Registered);

impl Function {
    /// Its name, which consists of ASCII letters, digits and underscores.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The description that it was registered with.
    pub fn description(&self) -> Option<&[u8]> {
        self.0.description.as_deref()
    }

    /// The flags that it was registered with.
    pub const fn flags(&self) -> Flags {
        self.0.flags
    }
}

/// A loaded library.
#[derive(Debug)]
pub struct FunctionLibrary {
    name: String,
    source: Box<[u8]>,
    chunk: Arc<Chunk>,
    functions: Vec<Function>,
    /// The steps and bytes that the top-level code used.
    usage: Limits,
    /// The steps that each call pays for resetting the library's variables.
    reset_steps: usize,
    /// Interpreters in which the top-level code has run. Each call takes one or creates its own, so calls on
    /// different threads do not wait for each other.
    idle: Mutex<Vec<Interpreter>>,
}

impl FunctionLibrary {
    /// The limits for a library's top-level code. The step limit corresponds roughly to the 500 ms that Redis
    /// allows.
    pub const LOAD_LIMITS: Limits = Limits { steps: 100_000_000, bytes: 64 << 20 };

    /// The name in the shebang of a library's source.
    pub fn name_of(source: &[u8]) -> Result<String, NoScript> {
        header::read_library(source).map(|(name, _)| name).map_err(NoScript)
    }

    /// Compiles a library and runs its top level. `log` receives the level and message of each `redis.log`.
    pub fn load(source: &[u8], log: &mut dyn FnMut(u8, &[u8])) -> Result<Self, NoScript> {
        let (name, body) = header::read_library(source).map_err(NoScript)?;
        let chunk = compiler::compile(body, b"user_function".to_vec(), Dialect::default())
            .map_err(|error| NoScript(format!("ERR Error compiling function: {error}")))?;
        let chunk = Arc::new(chunk);
        let (mut interpreter, registered) = instantiate(&chunk, log)
            .map_err(|why| NoScript(format!("ERR Error registering functions: {why}")))?;
        if registered.is_empty() {
            return Err(NoScript("ERR No functions registered".into()));
        }
        let (budget, Limits { steps, bytes }) = (interpreter.heap.budget, Self::LOAD_LIMITS);
        Ok(Self {
            name,
            source: source.into(),
            chunk,
            functions: registered.into_iter().map(Function).collect(),
            usage: Limits { steps: steps - budget.steps_left(), bytes: bytes - budget.bytes_left() },
            reset_steps: interpreter.heap.set_baseline(),
            idle: Mutex::new(vec![interpreter]),
        })
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its source, including the shebang.
    pub fn source(&self) -> &[u8] {
        &self.source
    }

    /// Its functions, in the order of their registration.
    pub fn functions(&self) -> &[Function] {
        &self.functions
    }

    /// The steps that loading took.
    pub const fn load_steps(&self) -> u64 {
        self.usage.steps
    }

    /// Approximate memory use in bytes. It is the same on every platform.
    pub fn size(&self) -> u64 {
        INTERPRETER_BYTES + self.usage.bytes + self.source.len() as u64
    }

    /// Calls the function at `index` in [`functions`](Self::functions), like [`Interpreter::run`]. Also
    /// returns the number of steps left unused.
    ///
    /// # Panics
    ///
    /// If `index` is out of bounds.
    pub fn call(
        &self,
        index: usize,
        invocation: &Invocation<'_>,
        host: &mut dyn Host,
        reply: &mut BytesMut,
    ) -> (Result<(), Exhausted>, u64) {
        let Registered { name, callback, .. } = &self.functions[index].0;
        let idle = self.idle().pop();
        let mut interpreter = idle.unwrap_or_else(|| self.new_interpreter());
        let outcome = interpreter.run_named(name, invocation, host, reply, |m, inputs| {
            m.heap.budget.steps(self.reset_steps)?;
            call_value(m, *callback, &inputs)
        });
        let (steps_left, mut idle) = (interpreter.steps_left(), self.idle());
        if idle.len() < MAX_IDLE_INTERPRETERS {
            idle.push(interpreter);
        }
        (outcome, steps_left)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Interpreter>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the top-level code again in a new interpreter. The code is deterministic, so it succeeds and
    /// creates its callbacks at the same heap indices as in `load`.
    fn new_interpreter(&self) -> Interpreter {
        let Ok((mut interpreter, _)) = instantiate(&self.chunk, &mut |_, _| {}) else {
            unreachable!("the library has been loaded before")
        };
        interpreter.heap.set_baseline();
        interpreter
    }
}

/// Runs the top level of a library in a new interpreter.
fn instantiate(
    chunk: &Arc<Chunk>,
    log: &mut dyn FnMut(u8, &[u8]),
) -> Result<(Interpreter, Vec<Registered>), String> {
    let mut interpreter = Interpreter::for_environment(Environment::Function);
    interpreter.heap.budget = Budget::new(FunctionLibrary::LOAD_LIMITS);
    match run_top_level(&mut interpreter.heap, chunk, &mut Logger(log)) {
        Ok(registered) => Ok((interpreter, registered)),
        Err(Fault::Error(error)) => Err(error_message(&interpreter.heap, error)),
        Err(Fault::Exhausted(Exhausted::Bytes)) => {
            Err(format!("ERR a library may allocate at most {} bytes", FunctionLibrary::LOAD_LIMITS.bytes))
        }
        Err(Fault::Exhausted(Exhausted::Steps) | Fault::Yield(_)) => Err("ERR FUNCTION LOAD timeout".into()),
    }
}

fn run_top_level(heap: &mut Heap, chunk: &Arc<Chunk>, host: &mut dyn Host) -> Result<Vec<Registered>, Fault> {
    let registry = Registry::new(heap)?;
    let globals = library::build_for_loading(heap, registry)?;
    let main = Value::Function(heap.load(chunk)?);
    let options = Options::new(0, Dialect::default());
    call_value(&mut Machine::new(heap, host, globals, options, Thread::default(), execute), main, &[])?;
    Ok(registry.close(heap))
}

/// The host for a library's top-level code, which can log but cannot use `redis.call`.
struct Logger<'l>(&'l mut dyn FnMut(u8, &[u8]));

impl Host for Logger<'_> {
    fn call(&mut self, _: &[&[u8]], _: Version, _: &mut BytesMut) -> u64 {
        0
    }

    fn library_call_steps(&self) -> u64 {
        8
    }

    fn log(&mut self, level: u8, message: &[u8]) {
        (self.0)(level, message);
    }
}
