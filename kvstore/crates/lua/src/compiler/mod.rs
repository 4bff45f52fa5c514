//! A single-pass compiler from source text to bytecode. It builds no syntax tree.
//!
//! An expression leaves its value on the stack. An assignable expression is held as a [`Place`](scope::Place)
//! until the following tokens show whether it is read or written. Between statements, a stack frame contains
//! only local variables, so a variable's slot is the number of locals in scope when it is declared.

mod expression;
mod scope;
mod statement;

use std::collections::HashMap;

use self::scope::Function;
use super::{
    chunk::{Chunk, Constant, Count, Op},
    lexer::{Lexer, SyntaxError, Token},
};

/// Maximum nesting depth of expressions, blocks and functions. Each level uses native stack space.
const MAX_DEPTH: u32 = 190;

/// Compiles `source`. An error message starts with the chunk name and line number.
pub(super) fn compile(source: &[u8], name: Vec<u8>) -> Result<Chunk, String> {
    let mut compiler = Compiler {
        lexer: Lexer::new(source),
        token: Token::End,
        line: 1,
        last_line: 1,
        ahead: None,
        chunk: Chunk { name, ..Chunk::default() },
        strings: HashMap::new(),
        numbers: HashMap::new(),
        functions: vec![Function::new(0)],
        depth: 0,
        scope_lookups: 0,
    };
    match compiler.whole_text() {
        Ok(()) => Ok(compiler.chunk),
        Err(error) => {
            Err(format!("{}:{}: {error}", String::from_utf8_lossy(&compiler.chunk.name), compiler.lexer.line))
        }
    }
}

struct Compiler<'s> {
    lexer: Lexer<'s>,
    /// The current token, followed by its line and the line of the previous token.
    token: Token<'s>,
    line: u32,
    last_line: u32,
    /// The lookahead token and its line, if one has been peeked.
    ahead: Option<(Token<'s>, u32)>,
    chunk: Chunk,
    /// Indices of the constants, for deduplication. Numbers are keyed by their bit pattern.
    strings: HashMap<Vec<u8>, u32>,
    numbers: HashMap<u64, u32>,
    /// The functions being compiled, innermost last.
    functions: Vec<Function>,
    depth: u32,
    /// Total number of variables scanned during name resolution.
    scope_lookups: usize,
}

impl<'s> Compiler<'s> {
    fn whole_text(&mut self) -> Result<(), SyntaxError> {
        self.advance()?;
        self.block()?;
        if self.token != Token::End {
            return Err(self.lexer.near("'<eof>' expected"));
        }
        self.emit(Op::Return(Count::NONE));
        self.finish_function();
        Ok(())
    }

    /// Consumes and returns the current token.
    fn advance(&mut self) -> Result<Token<'s>, SyntaxError> {
        self.last_line = self.line;
        let (next, line) = match self.ahead.take() {
            Some(ahead) => ahead,
            None => (self.lexer.next()?, self.lexer.line),
        };
        self.line = line;
        Ok(std::mem::replace(&mut self.token, next))
    }

    /// Returns the token after the current one without consuming either.
    fn peek(&mut self) -> Result<&Token<'s>, SyntaxError> {
        if self.ahead.is_none() {
            self.ahead = Some((self.lexer.next()?, self.lexer.line));
        }
        Ok(self.ahead.as_ref().map_or(&Token::End, |(token, _)| token))
    }

    fn is(&self, sign: &str) -> bool {
        matches!(&self.token, Token::Sign(this) if *this == sign)
    }

    /// Consumes the current token if it is `sign`.
    fn accept(&mut self, sign: &str) -> Result<bool, SyntaxError> {
        let is_present = self.is(sign);
        if is_present {
            self.advance()?;
        }
        Ok(is_present)
    }

    fn expect(&mut self, sign: &str) -> Result<(), SyntaxError> {
        if self.accept(sign)? { Ok(()) } else { Err(self.lexer.near(&format!("'{sign}' expected"))) }
    }

    /// Expects `sign`, which closes the `opening` token on `line`.
    fn expect_closing(&mut self, sign: &str, opening: &str, line: u32) -> Result<(), SyntaxError> {
        if line == self.line || self.is(sign) {
            return self.expect(sign);
        }
        Err(self.lexer.near(&format!("'{sign}' expected (to close '{opening}' at line {line})")))
    }

    /// Consumes a name and returns its constant index.
    fn name(&mut self) -> Result<u32, SyntaxError> {
        if !matches!(self.token, Token::Name(_)) {
            return Err(self.lexer.near("'<name>' expected"));
        }
        match self.advance()? {
            Token::Name(name) => Ok(self.string(name)),
            _ => Ok(0),
        }
    }

    /// Runs `read` one nesting level deeper, enforcing `MAX_DEPTH`.
    fn nested<R>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<R, SyntaxError>,
    ) -> Result<R, SyntaxError> {
        if self.depth == MAX_DEPTH {
            return Err("chunk has too many syntax levels".to_owned());
        }
        self.depth += 1;
        let result = read(self);
        self.depth -= 1;
        result
    }

    /// Interns a string constant and returns its index.
    fn string(&mut self, bytes: &[u8]) -> u32 {
        if let Some(place) = self.strings.get(bytes) {
            return *place;
        }
        let start = self.chunk.text.len() as u32;
        self.chunk.text.extend_from_slice(bytes);
        let place = self.constant(Constant::String { start, len: bytes.len() as u32 });
        self.strings.insert(bytes.to_vec(), place);
        place
    }

    fn number(&mut self, number: f64) -> u32 {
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
    fn function(&mut self) -> &mut Function {
        let innermost = self.functions.len() - 1;
        &mut self.functions[innermost]
    }

    /// Emits an instruction, attributed to the line of the previous token.
    fn emit(&mut self, op: Op) -> usize {
        let line = self.last_line;
        self.emit_at(line, op)
    }

    fn emit_at(&mut self, line: u32, op: Op) -> usize {
        let function = self.function();
        function.code.push(op);
        function.lines.push(line);
        function.code.len() - 1
    }

    /// The index of the next instruction.
    fn here(&mut self) -> usize {
        self.function().code.len()
    }

    /// Patches `jump` to target the next instruction.
    fn patch_jump_to_here(&mut self, jump: usize) {
        let distance = (self.here() - jump - 1) as i32;
        self.function().patch_jump(jump, distance);
    }

    /// Emits a backward jump.
    fn emit_back(&mut self, op: Op, to: usize) {
        let jump = self.emit(op);
        self.function().patch_jump(jump, to as i32 - jump as i32 - 1);
    }
}
