//! The chunk under construction: its constants, and name resolution across nested functions.

use std::collections::HashMap;

use super::function::{Function, Place};
use crate::{
    chunk::{Chunk, Constant},
    lexer::SyntaxError,
};

/// Maximum number of upvalues of one function.
const MAX_CAPTURES: usize = 60;
/// Maximum number of variables scanned to resolve all names in a chunk. That many take less than 0.1 s.
const MAX_SCOPE_LOOKUPS: usize = 50_000_000;

#[derive(Default)]
pub(super) struct Builder {
    pub(super) chunk: Chunk,
    /// Indices of the constants, for deduplication. Numbers are keyed by their bit pattern.
    strings: HashMap<Vec<u8>, u32>,
    numbers: HashMap<u64, u32>,
    /// The functions being compiled, innermost last.
    functions: Vec<Function>,
    /// Total number of variables scanned during name resolution.
    scope_lookups: usize,
}

impl Builder {
    /// Interns a string constant and returns its index.
    pub(super) fn string(&mut self, bytes: &[u8]) -> u32 {
        if let Some(place) = self.strings.get(bytes) {
            return *place;
        }
        let start = self.chunk.text.len() as u32;
        self.chunk.text.extend_from_slice(bytes);
        let place = self.constant(Constant::String { start, len: bytes.len() as u32 });
        self.strings.insert(bytes.to_vec(), place);
        place
    }

    pub(super) fn number(&mut self, number: f64) -> u32 {
        if let Some(place) = self.numbers.get(&number.to_bits()) {
            return *place;
        }
        let place = self.constant(Constant::Number(number));
        self.numbers.insert(number.to_bits(), place);
        place
    }

    fn constant(&mut self, constant: Constant) -> u32 {
        self.chunk.constants.push(constant);
        self.chunk.constants.len() as u32 - 1
    }

    /// The innermost function being compiled.
    pub(super) fn function(&mut self) -> &mut Function {
        let innermost = self.functions.len() - 1;
        &mut self.functions[innermost]
    }

    /// Resolves a name to a local, an upvalue or a global.
    pub(super) fn resolve(&mut self, name: u32) -> Result<Place, SyntaxError> {
        self.scope_lookups += self.functions.iter().map(Function::locals).sum::<usize>();
        if self.scope_lookups > MAX_SCOPE_LOOKUPS {
            return Err("too many names in functions that are nested too deeply".to_owned());
        }
        let mut functions = self.functions.iter().enumerate().rev();
        let found = functions.find_map(|(level, function)| Some((level, function.find_local(name)?)));
        let Some((level, mut place)) = found else { return Ok(Place::Global(name)) };
        if level + 1 == self.functions.len() {
            return Ok(Place::Local(place));
        }
        // Every intermediate function must capture the variable too.
        let mut is_local = true;
        for function in &mut self.functions[level + 1..] {
            place = function.capture(name, is_local, place);
            is_local = false;
        }
        if usize::from(place) >= MAX_CAPTURES {
            return Err(self.function().too_many(MAX_CAPTURES, "upvalues"));
        }
        Ok(Place::Captured(place))
    }

    pub(super) fn start_function(&mut self, line: u32) {
        self.functions.push(Function::new(line));
    }

    /// Moves the innermost function into the chunk and returns its prototype index.
    pub(super) fn finish_function(&mut self) -> u32 {
        self.functions.pop().map_or(0, |function| function.finish(&mut self.chunk))
    }
}
