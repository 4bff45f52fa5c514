//! Turns a source text into instructions, in one pass and without a syntax tree.
//!
//! An expression leaves its value on the stack. What can be assigned to is a [`Place`](scope::Place) first, and is
//! read or written once the text behind it is known. Between two statements the stack holds the function's local
//! variables and nothing else, so a variable's place is how many there were before it.

mod expression;
mod scope;
mod statement;

use std::collections::HashMap;

use self::scope::Function;
use super::{
    chunk::{Chunk, Constant, Count, Op},
    lexer::{Lexer, SyntaxError, Token},
};

/// How deep expressions, blocks and functions may be nested: each level takes some of the thread's stack.
const MAX_DEPTH: u32 = 190;

/// Compiles a source text. The error begins with the name and the line.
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
        looked_through: 0,
    };
    match compiler.whole_text() {
        Ok(()) => Ok(compiler.chunk),
        Err(error) => {
            Err(format!("{}:{}: {error}", String::from_utf8_lossy(&compiler.chunk.name), compiler.lexer.line))
        }
    }
}

/// The state of a compilation.
struct Compiler<'s> {
    lexer: Lexer<'s>,
    /// The token that is looked at, its line, and that of the one before.
    token: Token<'s>,
    line: u32,
    last_line: u32,
    /// The token behind, if it was looked at.
    ahead: Option<(Token<'s>, u32)>,
    chunk: Chunk,
    /// Where constants are: strings, and numbers by their bits.
    strings: HashMap<Vec<u8>, u32>,
    numbers: HashMap<u64, u32>,
    /// The functions that are being read, the innermost last.
    functions: Vec<Function>,
    depth: u32,
    /// How many variables were looked through for names.
    looked_through: usize,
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

    /// Goes to the next token and returns this one.
    fn advance(&mut self) -> Result<Token<'s>, SyntaxError> {
        self.last_line = self.line;
        let (next, line) = match self.ahead.take() {
            Some(ahead) => ahead,
            None => (self.lexer.next()?, self.lexer.line),
        };
        self.line = line;
        Ok(std::mem::replace(&mut self.token, next))
    }

    /// The token behind this one.
    fn peek(&mut self) -> Result<&Token<'s>, SyntaxError> {
        if self.ahead.is_none() {
            self.ahead = Some((self.lexer.next()?, self.lexer.line));
        }
        Ok(self.ahead.as_ref().map_or(&Token::End, |(token, _)| token))
    }

    fn is(&self, sign: &str) -> bool {
        matches!(&self.token, Token::Sign(this) if *this == sign)
    }

    /// Passes this sign if it is there.
    fn accept(&mut self, sign: &str) -> Result<bool, SyntaxError> {
        let is_there = self.is(sign);
        if is_there {
            self.advance()?;
        }
        Ok(is_there)
    }

    fn expect(&mut self, sign: &str) -> Result<(), SyntaxError> {
        if self.accept(sign)? { Ok(()) } else { Err(self.lexer.near(&format!("'{sign}' expected"))) }
    }

    /// Expects the sign that closes what `opening` began.
    fn expect_closing(&mut self, sign: &str, opening: &str, line: u32) -> Result<(), SyntaxError> {
        if line == self.line || self.is(sign) {
            return self.expect(sign);
        }
        Err(self.lexer.near(&format!("'{sign}' expected (to close '{opening}' at line {line})")))
    }

    /// A name, as a constant.
    fn name(&mut self) -> Result<u32, SyntaxError> {
        if !matches!(self.token, Token::Name(_)) {
            return Err(self.lexer.near("'<name>' expected"));
        }
        match self.advance()? {
            Token::Name(name) => Ok(self.string(name)),
            _ => Ok(0),
        }
    }

    /// Reads something one level deeper.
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

    /// The place of a constant string.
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

    /// The function that is being read.
    fn function(&mut self) -> &mut Function {
        let innermost = self.functions.len() - 1;
        &mut self.functions[innermost]
    }

    /// Adds an instruction that belongs to the line of the last token.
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

    /// Where the next instruction will be.
    fn here(&mut self) -> usize {
        self.function().code.len()
    }

    /// Has a jump go to the next instruction.
    fn land(&mut self, jump: usize) {
        let distance = (self.here() - jump - 1) as i32;
        self.function().aim(jump, distance);
    }

    /// Adds a jump back.
    fn emit_back(&mut self, op: Op, to: usize) {
        let jump = self.emit(op);
        self.function().aim(jump, to as i32 - jump as i32 - 1);
    }
}
