//! Per-function compiler state and variable scopes.

use super::{
    super::{
        chunk::{Capture, LocalName, Op, Prototype},
        lexer::SyntaxError,
    },
    Compiler,
};

/// An expression that may yet be read, assigned to or called.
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

/// Per-function limits on locals in scope and on upvalues.
const MAX_LOCALS: usize = 200;
const MAX_CAPTURES: usize = 60;
/// Maximum number of variables scanned to resolve all names in a chunk. That many take less than 0.1 s.
const MAX_SCOPE_LOOKUPS: usize = 50_000_000;

/// A local variable: its name and the first instruction at which it is in scope.
struct Local {
    name: u32,
    from: u32,
}

/// A function being compiled.
#[derive(Default)]
pub(super) struct Function {
    pub(super) code: Vec<Op>,
    pub(super) lines: Vec<u32>,
    pub(super) parameters: u16,
    pub(super) is_vararg: bool,
    /// The line of the definition; 0 for the main function.
    pub(super) line: u32,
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

    /// The number of locals in scope.
    pub(super) const fn locals(&self) -> usize {
        self.locals.len()
    }

    fn find_local(&self, name: u32) -> Option<u16> {
        self.locals.iter().rposition(|local| local.name == name).map(|place| place as u16)
    }

    fn capture(&mut self, name: u32, is_local: bool, place: u16) -> u16 {
        let known = self.captures.iter().position(|known| known.is_local == is_local && known.place == place);
        known.unwrap_or_else(|| {
            self.captures.push(Capture { name, is_local, place });
            self.captures.len() - 1
        }) as u16
    }
}

impl Compiler<'_> {
    /// Declares the value on top of the stack as a local variable.
    pub(super) fn declare(&mut self, name: u32) -> Result<(), SyntaxError> {
        let from = self.here() as u32;
        self.function().locals.push(Local { name, from });
        let locals = self.function().locals();
        self.check_locals(locals)
    }

    pub(super) fn check_locals(&mut self, locals: usize) -> Result<(), SyntaxError> {
        if locals > MAX_LOCALS { Err(self.too_many(MAX_LOCALS, "local variables")) } else { Ok(()) }
    }

    fn too_many(&mut self, limit: usize, what: &str) -> SyntaxError {
        match self.function().line {
            0 => format!("main function has more than {limit} {what}"),
            line => format!("function at line {line} has more than {limit} {what}"),
        }
    }

    /// Ends the scope of all but the first `outer` locals and emits code to pop them.
    pub(super) fn close_scope(&mut self, outer: usize) {
        let dropped = self.function().locals() - outer;
        if dropped > 0 {
            self.emit(Op::Drop(dropped as u16));
            self.forget_locals(outer);
        }
    }

    /// Ends the scope of all but the first `outer` locals, without emitting code to pop them.
    pub(super) fn forget_locals(&mut self, outer: usize) {
        let until = self.here() as u32;
        let function = self.function();
        for (place, local) in function.locals.drain(outer..).enumerate() {
            let place = (outer + place) as u16;
            function.names.push(LocalName { name: local.name, place, from: local.from, until });
        }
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
            return Err(self.too_many(MAX_CAPTURES, "upvalues"));
        }
        Ok(Place::Captured(place))
    }

    /// Begins a loop. A `break` pops the locals declared after this point.
    pub(super) fn open_loop(&mut self) {
        let outer = self.function().locals();
        self.function().loops.push((outer, Vec::new()));
    }

    /// Ends a loop and patches its `break` jumps to target the next instruction.
    pub(super) fn close_loop(&mut self) {
        for exit in self.function().loops.pop().map(|(_, exits)| exits).unwrap_or_default() {
            self.patch_jump_to_here(exit);
        }
    }

    /// Compiles `break`.
    pub(super) fn leave_loop(&mut self) -> Result<(), SyntaxError> {
        let locals = self.function().locals();
        let Some((outer, _)) = self.function().loops.last() else {
            return Err(self.lexer.near("no loop to break"));
        };
        let dropped = locals - outer;
        if dropped > 0 {
            self.emit(Op::Drop(dropped as u16));
        }
        let exit = self.emit(Op::Jump(0));
        if let Some((_, exits)) = self.function().loops.last_mut() {
            exits.push(exit);
        }
        Ok(())
    }

    /// Moves the innermost function into the chunk and returns its prototype index.
    pub(super) fn finish_function(&mut self) -> u32 {
        self.forget_locals(0);
        let Some(function) = self.functions.pop() else { return 0 };
        let chunk = &mut self.chunk;
        let start = chunk.code.len() as u32;
        let moved =
            |name: LocalName| LocalName { from: name.from + start, until: name.until + start, ..name };
        chunk.locals.extend(function.names.into_iter().map(moved));
        chunk.prototypes.push(Prototype {
            start,
            parameters: function.parameters,
            is_vararg: function.is_vararg,
            captures: chunk.captures.len() as u32,
            captured: function.captures.len() as u16,
            ..Prototype::default()
        });
        chunk.code.extend(function.code);
        chunk.lines.extend(function.lines);
        chunk.captures.extend(function.captures);
        chunk.prototypes.len() as u32 - 1
    }
}
