//! Compiles arbitrary Lua source, and runs it twice with a small budget. The reply and the cost must depend
//! neither on the earlier run nor on when garbage is collected.
#![no_main]

use bytes::BytesMut;
use kvstore::lua::{Dialect, FunctionLibrary, Host, Interpreter, Invocation, Limits, Script, Version};
use libfuzzer_sys::fuzz_target;

/// Answers each command with the array of its arguments.
struct Echo {
    collects_eagerly: bool,
}

impl Host for Echo {
    fn call(&mut self, arguments: &[&[u8]], _: Version, reply: &mut BytesMut) -> u64 {
        kvstore::resp::write::command(reply, arguments);
        reply.len() as u64
    }

    fn collects_eagerly(&self) -> bool {
        self.collects_eagerly
    }
}

fuzz_target!(|data: &[u8]| {
    let Some((dialect, source)) = data.split_first() else { return };
    let dialect = [Dialect::Legacy, Dialect::Redis74, Dialect::Redis8][usize::from(dialect % 3)];
    let _ = FunctionLibrary::name_of(source);
    let Ok(script) = Script::compile_as(source, dialect) else { return };
    let limits = Limits { steps: 5_000, bytes: 1 << 20 };
    let invocation = Invocation { keys: &[b"key"], arguments: &[b"1", b"two"], seed: 0, limits };
    let mut interpreter = Interpreter::with_dialect(dialect);
    let [first, second] = [false, true].map(|collects_eagerly| {
        let mut reply = BytesMut::new();
        let outcome = interpreter.run(&script, &invocation, &mut Echo { collects_eagerly }, &mut reply);
        (outcome, reply, interpreter.steps_left())
    });
    assert_eq!(first, second);
});
