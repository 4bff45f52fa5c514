//! The code, variable scopes and loops of one function.

use crate::{
    chunk::{Capture, Chunk, Count, LocalName, Op, Prototype},
    lexer::SyntaxError,
};

/// A parsed expression whose use is not known yet: it may be read, assigned to or called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// A value on the stack.
    Value,
    /// The call that was emitted last. It produces one result unless adjusted.
    Call,
    /// The `...` that was emitted last. It produces one value unless adjusted.
    Vararg,
    Local(u16),
    Captured(u16),
    Global(u32),
    /// A named field of the table on the stack.
    Field(u32),
    /// An indexing expression whose table and key are on the stack.
    Item,
}

/// Maximum number of locals in scope in one function.
const MAX_LOCALS: usize = 200;

/// A local variable: its name and the first instruction at which it is in scope.
struct Local {
    name: u32,
    from: u32,
}

/// A function being compiled.
#[derive(Default)]
pub(super) struct Function {
    pub(super) code: Vec<Op>,
    lines: Vec<u32>,
    pub(super) parameters: u16,
    pub(super) is_vararg: bool,
    /// The line of the definition; 0 for the main function.
    line: u32,
    /// The instruction that creates the implicit `arg` table. It is replaced if the body uses `...`.
    pub(super) vararg_table: Option<usize>,
    locals: Vec<Local>,
    /// For each enclosing loop, the number of locals declared outside it and the jumps that exit it.
    loops: Vec<(usize, Vec<usize>)>,
    captures: Vec<Capture>,
    names: Vec<LocalName>,
}

impl Function {
    /// Starts a function defined on `line`. The main function is always variadic.
    pub(super) fn new(line: u32) -> Self {
        Self { line, is_vararg: line == 0, ..Self::default() }
    }

    /// Emits an instruction that is attributed to `line`, and returns its index.
    pub(super) fn emit(&mut self, line: u32, op: Op) -> usize {
        self.code.push(op);
        self.lines.push(line);
        self.code.len() - 1
    }

    /// The index of the next instruction.
    pub(super) fn here(&self) -> usize {
        self.code.len()
    }

    /// Sets the relative offset of a jump.
    pub(super) fn patch_jump(&mut self, jump: usize, to: i32) {
        match &mut self.code[jump] {
            Op::Jump(distance)
            | Op::JumpIfFalse(distance)
            | Op::JumpIfTrue(distance)
            | Op::JumpOrDropTrue(distance)
            | Op::JumpOrDropFalse(distance)
            | Op::ForPrepare(distance)
            | Op::ForNext(distance)
            | Op::ForEachEnd { jump: distance, .. } => *distance = to,
            other => unreachable!("{other:?} does not jump"),
        }
    }

    /// Patches `jump` to target the next instruction.
    pub(super) fn patch_jump_to_here(&mut self, jump: usize) {
        let distance = (self.here() - jump - 1) as i32;
        self.patch_jump(jump, distance);
    }

    /// If `place` is a call or `...`, makes it produce `wanted` values and returns true.
    pub(super) fn set_results(&mut self, place: Place, wanted: Count) -> bool {
        if !matches!(place, Place::Call | Place::Vararg) {
            return false;
        }
        if let Some(Op::Call { results, .. } | Op::Vararg(results)) = self.code.last_mut() {
            *results = wanted;
        }
        true
    }

    /// The number of locals in scope.
    pub(super) const fn locals(&self) -> usize {
        self.locals.len()
    }

    pub(super) fn find_local(&self, name: u32) -> Option<u16> {
        self.locals.iter().rposition(|local| local.name == name).map(|place| place as u16)
    }

    pub(super) fn capture(&mut self, name: u32, is_local: bool, place: u16) -> u16 {
        let known = self.captures.iter().position(|known| known.is_local == is_local && known.place == place);
        known.unwrap_or_else(|| {
            self.captures.push(Capture { name, is_local, place });
            self.captures.len() - 1
        }) as u16
    }

    /// Declares the values on top of the stack as local variables.
    pub(super) fn declare(&mut self, names: &[u32]) -> Result<(), SyntaxError> {
        let from = self.here() as u32;
        self.locals.extend(names.iter().map(|&name| Local { name, from }));
        self.check_locals(self.locals())
    }

    pub(super) fn check_locals(&self, locals: usize) -> Result<(), SyntaxError> {
        if locals > MAX_LOCALS { Err(self.too_many(MAX_LOCALS, "local variables")) } else { Ok(()) }
    }

    pub(super) fn too_many(&self, limit: usize, what: &str) -> SyntaxError {
        match self.line {
            0 => format!("main function has more than {limit} {what}"),
            line => format!("function at line {line} has more than {limit} {what}"),
        }
    }

    /// Emits code that pops all but the first `outer` locals, without ending their scope in the compiler.
    pub(super) fn pop_locals(&mut self, line: u32, outer: usize) {
        if self.locals() > outer {
            self.emit(line, Op::Drop((self.locals() - outer) as u16));
        }
    }

    /// Ends the scope of all but the first `outer` locals, without emitting code to pop them.
    pub(super) fn forget_locals(&mut self, outer: usize) {
        let until = self.here() as u32;
        for (place, local) in self.locals.drain(outer..).enumerate() {
            let place = (outer + place) as u16;
            self.names.push(LocalName { name: local.name, place, from: local.from, until });
        }
    }

    /// Begins a loop. A `break` pops the locals declared after this point.
    pub(super) fn open_loop(&mut self) {
        let outer = self.locals();
        self.loops.push((outer, Vec::new()));
    }

    /// Ends a loop and patches its `break` jumps to target the next instruction.
    pub(super) fn close_loop(&mut self) {
        for exit in self.loops.pop().map_or_default(|(_, exits)| exits) {
            self.patch_jump_to_here(exit);
        }
    }

    /// Emits a `break`. Returns `None` outside a loop.
    pub(super) fn leave_loop(&mut self, line: u32) -> Option<()> {
        self.pop_locals(line, self.loops.last()?.0);
        let exit = self.emit(line, Op::Jump(0));
        self.loops.last_mut()?.1.push(exit);
        Some(())
    }

    /// Appends the function to `chunk` and returns its prototype index.
    pub(super) fn finish(mut self, chunk: &mut Chunk) -> u32 {
        self.forget_locals(0);
        let start = chunk.code.len() as u32;
        let moved =
            |name: LocalName| LocalName { from: name.from + start, until: name.until + start, ..name };
        chunk.locals.extend(self.names.into_iter().map(moved));
        chunk.prototypes.push(Prototype {
            start,
            parameters: self.parameters,
            is_vararg: self.is_vararg,
            captures: chunk.captures.len() as u32,
            captured: self.captures.len() as u16,
            ..Prototype::default()
        });
        chunk.code.extend(self.code);
        chunk.lines.extend(self.lines);
        chunk.captures.extend(self.captures);
        chunk.prototypes.len() as u32 - 1
    }
}
