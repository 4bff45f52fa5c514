//! The recursive-descent parser. Statements and expressions share it because the grammar is cyclic: a
//! function expression contains statements.

use super::{builder::Builder, function::Place, tokens::Tokens};
use crate::{
    chunk::{Chunk, Count, Op},
    lexer::{SyntaxError, Token},
    options::Dialect,
};

/// Maximum nesting depth of expressions, blocks and functions. Each level uses native stack space.
const MAX_DEPTH: u32 = 190;
/// Precedence of the unary operators.
const UNARY: u8 = 8;
/// Precedence of `..`.
const CONCAT: u8 = 5;
/// Maximum length of an expression list.
const MAX_VALUES: u16 = 250;
/// Maximum number of operands of one `Op::Concat`.
const MAX_JOINED: u16 = 100;
/// Maximum number of table constructor items held on the stack before they are stored.
const MAX_ITEMS: u16 = 50;

/// The left precedence, right precedence and instruction of a binary operator.
fn binary_operator(sign: &str) -> Option<(u8, u8, Op)> {
    Some(match sign {
        "or" => (1, 1, Op::JumpOrDropFalse(0)),
        "and" => (2, 2, Op::JumpOrDropTrue(0)),
        "<" => (3, 3, Op::Less),
        ">" => (3, 3, Op::Greater),
        "<=" => (3, 3, Op::LessOrEqual),
        ">=" => (3, 3, Op::GreaterOrEqual),
        "~=" => (3, 3, Op::NotEqual),
        "==" => (3, 3, Op::Equal),
        ".." => (CONCAT, CONCAT, Op::Concat(2)),
        "+" => (6, 6, Op::Add),
        "-" => (6, 6, Op::Subtract),
        "*" => (7, 7, Op::Multiply),
        "/" => (7, 7, Op::Divide),
        "%" => (7, 7, Op::Modulo),
        "^" => (10, 9, Op::Power),
        _ => return None,
    })
}

/// Compiles `source`. An error message starts with the chunk name and line number.
pub(crate) fn compile(source: &[u8], name: Vec<u8>, dialect: Dialect) -> Result<Chunk, String> {
    let mut parser = Parser { tokens: Tokens::new(source), builder: Builder::default(), depth: 0, dialect };
    match parser.main_function() {
        Ok(()) => Ok(Chunk { name, ..parser.builder.chunk }),
        Err(error) => {
            Err(format!("{}:{}: {error}", String::from_utf8_lossy(&name), parser.tokens.lexer.line))
        }
    }
}

struct Parser<'s> {
    tokens: Tokens<'s>,
    builder: Builder,
    depth: u32,
    dialect: Dialect,
}

impl Parser<'_> {
    fn main_function(&mut self) -> Result<(), SyntaxError> {
        self.builder.start_function(0);
        self.tokens.advance()?;
        self.block()?;
        if self.tokens.current != Token::End {
            return Err(self.tokens.error("'<eof>' expected"));
        }
        self.emit(Op::Return(Count::NONE));
        self.builder.finish_function();
        Ok(())
    }

    /// Consumes a name and returns its constant index.
    fn name(&mut self) -> Result<u32, SyntaxError> {
        if !matches!(self.tokens.current, Token::Name(_)) {
            return Err(self.tokens.error("'<name>' expected"));
        }
        match self.tokens.advance()? {
            Token::Name(name) => Ok(self.builder.string(name)),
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

    /// Emits an instruction, attributed to the line of the previous token.
    fn emit(&mut self, op: Op) -> usize {
        self.builder.function().emit(self.tokens.last_line, op)
    }

    /// Emits a backward jump.
    fn emit_back(&mut self, op: Op, to: usize) {
        let jump = self.emit(op);
        self.builder.function().patch_jump(jump, to as i32 - jump as i32 - 1);
    }

    /// Ends the scope of all but the first `outer` locals and emits code to pop them.
    fn close_scope(&mut self, outer: usize) {
        self.builder.function().pop_locals(self.tokens.last_line, outer);
        self.builder.function().forget_locals(outer);
    }

    /// Compiles statements up to the end of the block, then closes the scope of their locals.
    fn block(&mut self) -> Result<(), SyntaxError> {
        let outer = self.builder.function().locals();
        self.statements()?;
        self.close_scope(outer);
        Ok(())
    }

    fn statements(&mut self) -> Result<(), SyntaxError> {
        self.nested(|this| {
            while !this.tokens.is_block_end() {
                let is_last = matches!(this.tokens.current, Token::Sign("return" | "break"));
                this.statement()?;
                this.tokens.accept(";")?;
                if is_last {
                    break;
                }
            }
            Ok(())
        })
    }

    fn statement(&mut self) -> Result<(), SyntaxError> {
        let line = self.tokens.line;
        let statement = match self.tokens.current {
            Token::Sign("if") => Self::if_statement,
            Token::Sign("while") => Self::while_loop,
            Token::Sign("for") => Self::for_loop,
            Token::Sign("repeat") => Self::repeat_loop,
            Token::Sign("function") => Self::function_statement,
            Token::Sign("do") => Self::do_block,
            Token::Sign("local") => Self::local_statement,
            Token::Sign("return") => Self::return_statement,
            Token::Sign("break") => Self::break_statement,
            _ => return self.assignment_or_call(),
        };
        self.tokens.advance()?;
        statement(self, line)
    }

    fn do_block(&mut self, line: u32) -> Result<(), SyntaxError> {
        self.block()?;
        self.tokens.expect_closing("end", "do", line)
    }

    fn break_statement(&mut self, _: u32) -> Result<(), SyntaxError> {
        let exit = self.builder.function().leave_loop(self.tokens.last_line);
        exit.ok_or_else(|| self.tokens.error("no loop to break"))
    }

    fn if_statement(&mut self, line: u32) -> Result<(), SyntaxError> {
        let mut exits = Vec::new();
        loop {
            self.value()?;
            self.tokens.expect("then")?;
            let otherwise = self.emit(Op::JumpIfFalse(0));
            self.block()?;
            if self.tokens.is("elseif") || self.tokens.is("else") {
                exits.push(self.emit(Op::Jump(0)));
            }
            self.builder.function().patch_jump_to_here(otherwise);
            if self.tokens.accept("else")? {
                self.block()?;
                if self.dialect != Dialect::Legacy {
                    break;
                }
            }
            if !self.tokens.accept("elseif")? {
                break;
            }
        }
        self.tokens.expect_closing("end", "if", line)?;
        for exit in exits {
            self.builder.function().patch_jump_to_here(exit);
        }
        Ok(())
    }

    fn while_loop(&mut self, line: u32) -> Result<(), SyntaxError> {
        let start = self.builder.function().here();
        self.value()?;
        let exit = self.emit(Op::JumpIfFalse(0));
        self.tokens.expect("do")?;
        self.builder.function().open_loop();
        self.block()?;
        self.tokens.expect_closing("end", "while", line)?;
        self.emit_back(Op::Jump(0), start);
        self.builder.function().patch_jump_to_here(exit);
        self.builder.function().close_loop();
        Ok(())
    }

    fn repeat_loop(&mut self, line: u32) -> Result<(), SyntaxError> {
        let start = self.builder.function().here();
        self.builder.function().open_loop();
        let outer = self.builder.function().locals();
        self.statements()?;
        self.tokens.expect_closing("until", "repeat", line)?;
        // The block's locals are in scope in the condition, so both branches must pop them.
        self.value()?;
        let exit = self.emit(Op::JumpIfTrue(0));
        self.builder.function().pop_locals(self.tokens.last_line, outer);
        self.emit_back(Op::Jump(0), start);
        self.builder.function().patch_jump_to_here(exit);
        self.close_scope(outer);
        self.builder.function().close_loop();
        Ok(())
    }

    fn for_loop(&mut self, line: u32) -> Result<(), SyntaxError> {
        let first = self.name()?;
        self.builder.function().open_loop();
        let outer = self.builder.function().locals();
        if self.tokens.accept("=")? {
            self.numeric_for(first)?;
        } else if self.tokens.is(",") || self.tokens.is("in") {
            self.generic_for(first)?;
        } else {
            return Err(self.tokens.error("'=' or 'in' expected"));
        }
        self.tokens.expect_closing("end", "for", line)?;
        self.close_scope(outer);
        self.builder.function().close_loop();
        Ok(())
    }

    /// Declares variables that the source does not name, such as `self` and the control variables of a loop.
    fn declare_implicit<const N: usize>(&mut self, names: [&[u8]; N]) -> Result<(), SyntaxError> {
        let names = names.map(|name| self.builder.string(name));
        self.builder.function().declare(&names)
    }

    fn numeric_for(&mut self, variable: u32) -> Result<(), SyntaxError> {
        self.value()?;
        self.tokens.expect(",")?;
        self.value()?;
        if self.tokens.accept(",")? {
            self.value()?;
        } else {
            let one = self.builder.number(1.0);
            self.emit(Op::Constant(one));
        }
        self.declare_implicit([b"(for index)", b"(for limit)", b"(for step)"])?;
        self.tokens.expect("do")?;
        let prepare = self.emit(Op::ForPrepare(0));
        let outer = self.builder.function().locals();
        let start = self.builder.function().here();
        self.builder.function().declare(&[variable])?;
        self.block()?;
        self.close_scope(outer);
        self.emit_back(Op::ForNext(0), start);
        self.builder.function().patch_jump_to_here(prepare);
        Ok(())
    }

    fn generic_for(&mut self, first: u32) -> Result<(), SyntaxError> {
        let names = self.names(first)?;
        self.tokens.expect("in")?;
        let line = self.tokens.line;
        self.values(Some(3))?;
        self.declare_implicit([b"(for generator)", b"(for state)", b"(for control)"])?;
        self.tokens.expect("do")?;
        let outer = self.builder.function().locals();
        let variables = names.len() as u16;
        let start = self.builder.function().emit(line, Op::ForEach(variables));
        let exit = self.emit(Op::ForEachEnd { variables, jump: 0 });
        self.builder.function().declare(&names)?;
        self.block()?;
        self.close_scope(outer);
        self.emit_back(Op::Jump(0), start);
        self.builder.function().patch_jump_to_here(exit);
        Ok(())
    }

    /// Parses the rest of a comma-separated name list.
    fn names(&mut self, first: u32) -> Result<Vec<u32>, SyntaxError> {
        let mut names = vec![first];
        while self.tokens.accept(",")? {
            names.push(self.name()?);
            self.builder.function().check_locals(names.len())?;
        }
        Ok(names)
    }

    fn function_statement(&mut self, line: u32) -> Result<(), SyntaxError> {
        let name = self.name()?;
        let mut place = self.builder.resolve(name)?;
        let mut is_method = false;
        while !is_method && (self.tokens.is(".") || self.tokens.is(":")) {
            is_method = self.tokens.is(":");
            self.tokens.advance()?;
            self.read(place);
            place = Place::Field(self.name()?);
        }
        self.body(is_method, line)?;
        self.write(place);
        Ok(())
    }

    fn local_function(&mut self, line: u32) -> Result<(), SyntaxError> {
        // Declare the variable first, so that the function can be recursive.
        let name = self.name()?;
        self.emit(Op::Nil(1));
        self.builder.function().declare(&[name])?;
        let place = self.builder.resolve(name)?;
        self.body(false, line)?;
        self.write(place);
        Ok(())
    }

    fn local_statement(&mut self, line: u32) -> Result<(), SyntaxError> {
        if self.tokens.accept("function")? {
            return self.local_function(line);
        }
        let first = self.name()?;
        let names = self.names(first)?;
        let wanted = names.len() as u16;
        if self.tokens.accept("=")? {
            self.values(Some(wanted))?;
        } else {
            self.emit(Op::Nil(wanted));
        }
        self.builder.function().declare(&names)
    }

    fn return_statement(&mut self, _: u32) -> Result<(), SyntaxError> {
        let ends = self.tokens.is_block_end() || self.tokens.is(";");
        let count = if ends { Count::NONE } else { self.values(None)? };
        if count == Count::ALL
            && let Some(last) = self.builder.function().code.last_mut()
            && let Op::Call { arguments, .. } = *last
        {
            *last = Op::TailCall { arguments };
        }
        self.emit(Op::Return(count));
        Ok(())
    }

    fn assignment_or_call(&mut self) -> Result<(), SyntaxError> {
        let place = self.suffixed()?;
        if place == Place::Call {
            self.builder.function().set_results(place, Count::NONE);
        } else if place == Place::Value {
            return Err(self.tokens.error("syntax error"));
        } else if self.tokens.accept("=")? {
            self.values(Some(1))?;
            self.write(place);
        } else if self.tokens.is(",") {
            self.multiple_assignment(place)?;
        } else {
            return Err(self.tokens.error("'=' expected"));
        }
        Ok(())
    }

    /// Emits code that pops a value into `place`. Its table and key, if any, are directly below the value.
    fn write(&mut self, place: Place) {
        let op = match place {
            Place::Local(slot) => Op::SetLocal(slot),
            Place::Captured(place) => Op::SetCaptured(place),
            Place::Global(name) => Op::SetGlobal(name),
            Place::Field(name) => Op::SetField(name),
            Place::Item => Op::SetIndex,
            Place::Value | Place::Call | Place::Vararg => Op::Drop(1),
        };
        self.emit(op);
    }

    /// Compiles `a, b.c, d[e] = ...`. All expressions are evaluated first, then assigned from right to left.
    fn multiple_assignment(&mut self, first: Place) -> Result<(), SyntaxError> {
        let mut places = vec![self.hold(first)?];
        while self.tokens.accept(",")? {
            let place = self.suffixed()?;
            places.push(self.hold(place)?);
            self.builder.function().check_locals(places.len())?;
        }
        self.tokens.expect("=")?;
        self.values(Some(places.len() as u16))?;
        let items = places.iter().filter(|place| **place == Place::Item).count() as u16;
        let mut above = 0;
        for (values_below, place) in places.into_iter().enumerate().rev() {
            if place == Place::Item {
                self.emit(Op::SetBelow(values_below as u16 + above));
                above += 2;
            } else {
                self.write(place);
            }
        }
        if items > 0 {
            self.emit(Op::Drop(2 * items));
        }
        Ok(())
    }

    /// Keeps the table and key of an assignment target on the stack until its value is known.
    fn hold(&mut self, place: Place) -> Result<Place, SyntaxError> {
        match place {
            Place::Field(name) => {
                self.emit(Op::Constant(name));
                Ok(Place::Item)
            }
            Place::Value | Place::Call | Place::Vararg => Err(self.tokens.error("syntax error")),
            other => Ok(other),
        }
    }

    /// Compiles an expression that leaves one value on the stack.
    fn value(&mut self) -> Result<(), SyntaxError> {
        self.operand(0)
    }

    /// Like `value`, but consumes only operators whose left precedence exceeds `limit`.
    fn operand(&mut self, limit: u8) -> Result<(), SyntaxError> {
        self.nested(|this| this.binary(limit)).map(|place| self.read(place))
    }

    /// Compiles a comma-separated expression list. It leaves exactly `wanted` values, or all of them for
    /// `None`.
    fn values(&mut self, wanted: Option<u16>) -> Result<Count, SyntaxError> {
        let mut before = 0;
        let mut last = self.expression()?;
        while self.tokens.accept(",")? {
            self.read(last);
            before += 1;
            if before == MAX_VALUES {
                return Err(self.tokens.error("function or expression too complex"));
            }
            last = self.expression()?;
        }
        let missing = wanted.map(|wanted| i32::from(wanted) - i32::from(before));
        let function = self.builder.function();
        match missing {
            None if function.set_results(last, Count::ALL) => return Ok(Count::and_all(before)),
            Some(missing @ 2..) if function.set_results(last, Count::exactly(missing as u16)) => {
                return Ok(Count::exactly(before));
            }
            _ => self.read(last),
        }
        match missing {
            Some(missing @ 2..) => _ = self.emit(Op::Nil(missing as u16 - 1)),
            Some(missing @ ..=0) => _ = self.emit(Op::Drop((1 - missing) as u16)),
            _ => {}
        }
        Ok(Count::exactly(before + 1))
    }

    /// Emits code that pushes the value of `place`.
    fn read(&mut self, place: Place) {
        let op = match place {
            Place::Value | Place::Call | Place::Vararg => return,
            Place::Local(slot) => Op::Local(slot),
            Place::Captured(place) => Op::Captured(place),
            Place::Global(name) => Op::Global(name),
            Place::Field(name) => Op::Field(name),
            Place::Item => Op::Index,
        };
        self.emit(op);
    }

    fn expression(&mut self) -> Result<Place, SyntaxError> {
        self.nested(|this| this.binary(0))
    }

    /// Compiles an expression, consuming operators whose left precedence exceeds `limit`.
    fn binary(&mut self, limit: u8) -> Result<Place, SyntaxError> {
        let mut left = self.unary()?;
        loop {
            let operator =
                if let Token::Sign(sign) = self.tokens.current { binary_operator(sign) } else { None };
            let Some((_, right, op)) = operator.filter(|operator| operator.0 > limit) else {
                return Ok(left);
            };
            self.read(left);
            left = Place::Value;
            let line = self.tokens.line;
            self.tokens.advance()?;
            if let Op::Concat(_) = op {
                self.concat(line)?;
                continue;
            }
            let is_jump = matches!(op, Op::JumpOrDropTrue(_) | Op::JumpOrDropFalse(_));
            let jump = if is_jump { Some(self.emit(op)) } else { None };
            self.operand(right)?;
            match jump {
                Some(jump) => self.builder.function().patch_jump_to_here(jump),
                None => _ = self.builder.function().emit(line, op),
            }
        }
    }

    /// Compiles the remaining operands of a `..` chain. The first operand is already on the stack.
    fn concat(&mut self, line: u32) -> Result<(), SyntaxError> {
        let mut joined = 1;
        loop {
            self.operand(CONCAT)?;
            joined += 1;
            let has_more = self.tokens.accept("..")?;
            if !has_more || joined == MAX_JOINED {
                self.builder.function().emit(line, Op::Concat(joined));
                joined = 1;
            }
            if !has_more {
                return Ok(());
            }
        }
    }

    fn unary(&mut self) -> Result<Place, SyntaxError> {
        let op = match self.tokens.current {
            Token::Sign("not") => Op::Not,
            Token::Sign("-") => Op::Negate,
            Token::Sign("#") => Op::Length,
            _ => return self.simple(),
        };
        let line = self.tokens.line;
        self.tokens.advance()?;
        self.operand(UNARY)?;
        self.builder.function().emit(line, op);
        Ok(Place::Value)
    }

    fn simple(&mut self) -> Result<Place, SyntaxError> {
        let op = match self.tokens.current {
            Token::Number(number) => Op::Constant(self.builder.number(number)),
            Token::String(_) => return self.string_value(),
            Token::Sign("nil") => Op::Nil(1),
            Token::Sign("true") => Op::Boolean(true),
            Token::Sign("false") => Op::Boolean(false),
            Token::Sign("...") => return self.vararg(),
            Token::Sign("{") => return self.constructor(),
            Token::Sign("function") => {
                let line = self.tokens.line;
                self.tokens.advance()?;
                self.body(false, line)?;
                return Ok(Place::Value);
            }
            _ => return self.suffixed(),
        };
        self.tokens.advance()?;
        self.emit(op);
        Ok(Place::Value)
    }

    fn string_value(&mut self) -> Result<Place, SyntaxError> {
        if let Token::String(bytes) = self.tokens.advance()? {
            let constant = self.builder.string(&bytes);
            self.emit(Op::Constant(constant));
        }
        Ok(Place::Value)
    }

    fn vararg(&mut self) -> Result<Place, SyntaxError> {
        if !self.builder.function().is_vararg {
            return Err(self.tokens.error("cannot use '...' outside a vararg function"));
        }
        self.tokens.advance()?;
        if let Some(at) = self.builder.function().vararg_table.take() {
            self.builder.function().code[at] = Op::Nil(1);
        }
        self.emit(Op::Vararg(Count::ONE));
        Ok(Place::Vararg)
    }

    /// Compiles a name or parenthesized expression, followed by any field accesses, indexing and calls.
    fn suffixed(&mut self) -> Result<Place, SyntaxError> {
        let line = self.tokens.line;
        let mut place = if self.tokens.accept("(")? {
            self.value()?;
            self.tokens.expect_closing(")", "(", line)?;
            Place::Value
        } else if matches!(self.tokens.current, Token::Name(_)) {
            let name = self.name()?;
            self.builder.resolve(name)?
        } else {
            return Err(self.tokens.error("unexpected symbol"));
        };
        loop {
            match &self.tokens.current {
                Token::Sign(".") => {
                    self.read(place);
                    self.tokens.advance()?;
                    place = Place::Field(self.name()?);
                }
                Token::Sign("[") => {
                    self.read(place);
                    self.tokens.advance()?;
                    self.value()?;
                    self.tokens.expect("]")?;
                    place = Place::Item;
                }
                Token::Sign(":") => {
                    self.read(place);
                    self.tokens.advance()?;
                    let name = self.name()?;
                    self.emit(Op::Method(name));
                    self.call(1)?;
                    place = Place::Call;
                }
                Token::Sign("(" | "{") | Token::String(_) => {
                    self.read(place);
                    self.call(0)?;
                    place = Place::Call;
                }
                _ => return Ok(place),
            }
        }
    }

    /// Compiles an argument list and the call. The function and `before` arguments are already on the stack.
    fn call(&mut self, before: u16) -> Result<(), SyntaxError> {
        let line = self.tokens.line;
        let mut arguments = Count::exactly(before + 1);
        match self.tokens.current {
            Token::String(_) => _ = self.string_value()?,
            Token::Sign("{") => _ = self.constructor()?,
            Token::Sign("(") => {
                if line != self.tokens.last_line {
                    return Err(self.tokens.error("ambiguous syntax (function call x new statement)"));
                }
                self.tokens.advance()?;
                arguments = Count::exactly(before);
                if !self.tokens.is(")") {
                    arguments = self.values(None)?.plus(before);
                }
                self.tokens.expect_closing(")", "(", line)?;
            }
            _ => return Err(self.tokens.error("function arguments expected")),
        }
        self.builder.function().emit(line, Op::Call { arguments, results: Count::ONE });
        Ok(())
    }

    fn constructor(&mut self) -> Result<Place, SyntaxError> {
        let line = self.tokens.line;
        let table = self.emit(Op::Table { list: 0, fields: 0 });
        self.tokens.expect("{")?;
        let mut stored = 0_u32;
        let mut pending = 0_u16;
        let mut fields = 0_u16;
        while !self.tokens.is("}") {
            let is_named =
                matches!(self.tokens.current, Token::Name(_)) && *self.tokens.peek()? == Token::Sign("=");
            if is_named || self.tokens.is("[") {
                self.store_items(&mut stored, &mut pending, false);
                self.field(is_named)?;
                fields = fields.saturating_add(1);
            } else {
                let item = self.expression()?;
                let is_last = !self.tokens.is(",") && !self.tokens.is(";");
                let is_open = is_last && self.builder.function().set_results(item, Count::ALL);
                self.read(item);
                pending += 1;
                if is_open || pending == MAX_ITEMS {
                    self.store_items(&mut stored, &mut pending, is_open);
                }
            }
            if !self.tokens.accept(",")? && !self.tokens.accept(";")? {
                break;
            }
        }
        self.store_items(&mut stored, &mut pending, false);
        self.tokens.expect_closing("}", "{", line)?;
        self.builder.function().code[table] =
            Op::Table { list: stored.min(64) as u16, fields: fields.min(64) };
        Ok(Place::Value)
    }

    /// Stores the constructor items pending on the stack. If `is_open`, the last one may expand to several
    /// values.
    fn store_items(&mut self, stored: &mut u32, pending: &mut u16, is_open: bool) {
        if *pending > 0 {
            let values = if is_open { Count::and_all(*pending - 1) } else { Count::exactly(*pending) };
            self.emit(Op::AddList { first: *stored, values });
            *stored += u32::from(std::mem::take(pending));
        }
    }

    /// Compiles `name = value` or `[key] = value` in a table constructor.
    fn field(&mut self, is_named: bool) -> Result<(), SyntaxError> {
        let op = if is_named {
            Op::AddField(self.name()?)
        } else {
            self.tokens.expect("[")?;
            self.value()?;
            self.tokens.expect("]")?;
            Op::AddItem
        };
        self.tokens.expect("=")?;
        self.value()?;
        self.emit(op);
        Ok(())
    }

    /// Compiles the parameters and body of a function, leaving the closure on the stack.
    fn body(&mut self, is_method: bool, line: u32) -> Result<(), SyntaxError> {
        self.builder.start_function(line);
        if is_method {
            self.declare_implicit([b"self"])?;
        }
        self.tokens.expect("(")?;
        while !self.tokens.is(")") {
            if self.tokens.accept("...")? {
                self.builder.function().is_vararg = true;
                break;
            }
            if !matches!(self.tokens.current, Token::Name(_)) {
                return Err(self.tokens.error("<name> or '...' expected"));
            }
            let name = self.name()?;
            self.builder.function().declare(&[name])?;
            if !self.tokens.accept(",")? {
                break;
            }
            if self.tokens.is(")") {
                return Err(self.tokens.error("<name> or '...' expected"));
            }
        }
        self.tokens.expect(")")?;
        self.builder.function().parameters = self.builder.function().locals() as u16;
        if self.builder.function().is_vararg {
            let table = self.emit(Op::VarargTable);
            self.builder.function().vararg_table = Some(table);
            self.declare_implicit([b"arg"])?;
        }
        self.block()?;
        self.tokens.expect_closing("end", "function", line)?;
        self.emit(Op::Return(Count::NONE));
        let function = self.builder.finish_function();
        self.emit(Op::Closure(function));
        Ok(())
    }
}
