//! Function libraries, as `FUNCTION LOAD` creates them and `FCALL` calls them.
//!
//! A library has its own interpreters, and its top-level code runs once in each. Every call starts from the
//! state that this code left behind, so a call's changes to the library's local variables are discarded when
//! the call ends. If they were kept, replicas would diverge, because a read-only call runs on only one
//! replica.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;

use crate::{
    budget::{Budget, Limits},
    chunk::Chunk,
    compiler,
    fault::{Exhausted, Fault},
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
    /// The dialect in which it was loaded.
    dialect: Dialect,
    /// Each call takes an instance or creates its own, so calls on different threads do not wait for each
    /// other.
    idle: Mutex<Vec<Instance>>,
}

/// An interpreter in which a library's top-level code has run.
#[derive(Debug)]
struct Instance {
    interpreter: Interpreter,
    /// The callback of each function. Their IDs depend on the dialect.
    callbacks: Vec<Value>,
}

impl Instance {
    /// Runs the top level of a library in a new interpreter. Also returns the functions that it registered, and
    /// the steps for resetting its variables.
    fn new(
        chunk: &Arc<Chunk>,
        dialect: Dialect,
        log: &mut dyn FnMut(u8, &[u8]),
    ) -> Result<(Self, Vec<Registered>, usize), String> {
        let mut interpreter = Interpreter::for_environment(Environment::Function, dialect);
        let heap = &mut interpreter.heap;
        heap.budget = Budget::for_baseline(FunctionLibrary::LOAD_LIMITS);
        let (registered, callbacks) = run_top_level(heap, chunk, dialect, &mut Logger(log))
            .map_err(|fault| format!("ERR Error registering functions: {}", load_error(heap, fault)))?
            .into_iter()
            .unzip();
        let reset_steps = heap.set_baseline();
        Ok((Self { interpreter, callbacks }, registered, reset_steps))
    }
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
        Self::load_as(source, Dialect::default(), log)
    }

    /// Like [`load`](Self::load), for a given dialect. The dialect decides only whether loading succeeds: a
    /// library has the same functions, size and cost in every later one.
    pub fn load_as(
        source: &[u8],
        dialect: Dialect,
        log: &mut dyn FnMut(u8, &[u8]),
    ) -> Result<Self, NoScript> {
        let (name, body) = header::read_library(source).map_err(NoScript)?;
        let chunk = compiler::compile(body, b"user_function".to_vec(), dialect)
            .map_err(|error| NoScript(format!("ERR Error compiling function: {error}")))?;
        let chunk = Arc::new(chunk);
        let (instance, registered, reset_steps) = Instance::new(&chunk, dialect, log).map_err(NoScript)?;
        if registered.is_empty() {
            return Err(NoScript("ERR No functions registered".into()));
        }
        let budget = &instance.interpreter.heap.budget;
        let Limits { steps, bytes } = Self::LOAD_LIMITS;
        Ok(Self {
            name,
            source: source.into(),
            chunk,
            functions: registered.into_iter().map(Function).collect(),
            usage: Limits { steps: steps - budget.steps_left(), bytes: bytes - budget.bytes_left() },
            reset_steps,
            dialect,
            idle: Mutex::new(vec![instance]),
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
        self.call_as(self.dialect, index, invocation, host, reply)
    }

    /// Like [`call`](Self::call), for a given dialect. The result does not depend on the dialect in which the
    /// library was loaded. If the library cannot be loaded in this one, the reply is that error.
    pub fn call_as(
        &self,
        dialect: Dialect,
        index: usize,
        invocation: &Invocation<'_>,
        host: &mut dyn Host,
        reply: &mut BytesMut,
    ) -> (Result<(), Exhausted>, u64) {
        let mut instance = match self.instance(dialect) {
            Ok(instance) => instance,
            Err(error) => {
                kvstore_resp::write::error(reply, &error);
                return (Ok(()), invocation.limits.steps);
            }
        };
        let name = self.functions[index].name();
        let callback = instance.callbacks[index];
        let outcome = instance.interpreter.run_named(name, invocation, host, reply, |m, inputs| {
            m.heap.budget.steps(self.reset_steps)?;
            call_value(m, callback, &inputs)
        });
        let steps_left = instance.interpreter.steps_left();
        let mut idle = self.idle();
        if idle.len() < MAX_IDLE_INTERPRETERS {
            idle.push(instance);
        }
        (outcome, steps_left)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Instance>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An idle instance, or a new one. The top-level code is deterministic, so all instances of a dialect are
    /// alike.
    fn instance(&self, dialect: Dialect) -> Result<Instance, String> {
        let idle = self.idle().pop();
        match idle.filter(|instance| instance.interpreter.dialect == dialect) {
            Some(instance) => Ok(instance),
            None => Instance::new(&self.chunk, dialect, &mut |_, _| {}).map(|(instance, ..)| instance),
        }
    }
}

/// Returns each registered function with its callback.
fn run_top_level(
    heap: &mut Heap,
    chunk: &Arc<Chunk>,
    dialect: Dialect,
    host: &mut dyn Host,
) -> Result<Vec<(Registered, Value)>, Fault> {
    let registry = Registry::new(heap)?;
    let globals = library::build_for_loading(heap, registry, dialect)?;
    let main = Value::Function(heap.load(chunk)?);
    let options = Options::new(0, dialect, FunctionLibrary::LOAD_LIMITS.steps);
    call_value(&mut Machine::new(heap, host, globals, options, Thread::default(), execute), main, &[])?;
    Ok(registry.close(heap))
}

fn load_error(heap: &Heap, fault: Fault) -> String {
    match fault {
        Fault::Error(error) => error_message(heap, error),
        Fault::Exhausted(Exhausted::Bytes) => {
            format!("ERR a library may allocate at most {} bytes", FunctionLibrary::LOAD_LIMITS.bytes)
        }
        Fault::Exhausted(Exhausted::Steps) | Fault::Yield(_) => "ERR FUNCTION LOAD timeout".into(),
    }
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
