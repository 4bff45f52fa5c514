//! Compiles expressions.

use super::{
    super::{
        chunk::{Count, Op},
        lexer::{SyntaxError, Token},
    },
    Compiler,
    scope::{Function, Place},
};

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

impl Compiler<'_> {
    /// Compiles an expression that leaves one value on the stack.
    pub(super) fn value(&mut self) -> Result<(), SyntaxError> {
        let place = self.expression()?;
        self.read(place);
        Ok(())
    }

    /// Compiles a comma-separated expression list. It leaves exactly `wanted` values, or all of them for
    /// `None`.
    pub(super) fn values(&mut self, wanted: Option<u16>) -> Result<Count, SyntaxError> {
        let mut before = 0;
        let mut last = self.expression()?;
        while self.accept(",")? {
            self.read(last);
            before += 1;
            if before == MAX_VALUES {
                return Err(self.lexer.near("function or expression too complex"));
            }
            last = self.expression()?;
        }
        let missing = wanted.map(|wanted| i32::from(wanted) - i32::from(before));
        match missing {
            None if self.open(last) => return Ok(Count::and_all(before)),
            Some(missing) if missing > 1 && self.open_for(last, missing as u16) => {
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

    /// If `place` is a call or `...`, makes it produce all of its values and returns true.
    fn open(&mut self, place: Place) -> bool {
        self.set_results(place, Count::ALL)
    }

    /// If `place` is a call or `...`, makes it produce exactly `values` values and returns true.
    fn open_for(&mut self, place: Place, values: u16) -> bool {
        self.set_results(place, Count::exactly(values))
    }

    pub(super) fn set_results(&mut self, place: Place, wanted: Count) -> bool {
        if !matches!(place, Place::Call | Place::Vararg) {
            return false;
        }
        if let Some(Op::Call { results, .. } | Op::Vararg(results)) = self.function().code.last_mut() {
            *results = wanted;
        }
        true
    }

    /// Emits code that pushes the value of `place`.
    pub(super) fn read(&mut self, place: Place) {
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

    pub(super) fn expression(&mut self) -> Result<Place, SyntaxError> {
        self.nested(|this| this.binary(0))
    }

    /// Compiles an expression, consuming operators whose left precedence exceeds `limit`.
    fn binary(&mut self, limit: u8) -> Result<Place, SyntaxError> {
        let mut left = self.unary()?;
        loop {
            let operator = if let Token::Sign(sign) = self.token { binary_operator(sign) } else { None };
            let Some((_, right, op)) = operator.filter(|operator| operator.0 > limit) else {
                return Ok(left);
            };
            self.read(left);
            left = Place::Value;
            let line = self.line;
            self.advance()?;
            if let Op::Concat(_) = op {
                self.concat(line)?;
                continue;
            }
            let is_jump = matches!(op, Op::JumpOrDropTrue(_) | Op::JumpOrDropFalse(_));
            let jump = if is_jump { Some(self.emit(op)) } else { None };
            let operand = self.nested(|this| this.binary(right))?;
            self.read(operand);
            match jump {
                Some(jump) => self.patch_jump_to_here(jump),
                None => _ = self.emit_at(line, op),
            }
        }
    }

    /// Compiles the remaining operands of a `..` chain. The first operand is already on the stack.
    fn concat(&mut self, line: u32) -> Result<(), SyntaxError> {
        let mut joined = 1;
        loop {
            let operand = self.nested(|this| this.binary(CONCAT))?;
            self.read(operand);
            joined += 1;
            let goes_on = self.accept("..")?;
            if !goes_on || joined == MAX_JOINED {
                self.emit_at(line, Op::Concat(joined));
                joined = 1;
            }
            if !goes_on {
                return Ok(());
            }
        }
    }

    fn unary(&mut self) -> Result<Place, SyntaxError> {
        let op = match self.token {
            Token::Sign("not") => Op::Not,
            Token::Sign("-") => Op::Negate,
            Token::Sign("#") => Op::Length,
            _ => return self.simple(),
        };
        let line = self.line;
        self.advance()?;
        let operand = self.nested(|this| this.binary(UNARY))?;
        self.read(operand);
        self.emit_at(line, op);
        Ok(Place::Value)
    }

    fn simple(&mut self) -> Result<Place, SyntaxError> {
        let op = match &self.token {
            Token::Number(number) => {
                let number = *number;
                Op::Constant(self.number(number))
            }
            Token::String(_) => return self.string_value(),
            Token::Sign("nil") => Op::Nil(1),
            Token::Sign("true") => Op::Boolean(true),
            Token::Sign("false") => Op::Boolean(false),
            Token::Sign("...") => return self.rest(),
            Token::Sign("{") => return self.constructor(),
            Token::Sign("function") => {
                let line = self.line;
                self.advance()?;
                self.body(false, line)?;
                return Ok(Place::Value);
            }
            _ => return self.suffixed(),
        };
        self.advance()?;
        self.emit(op);
        Ok(Place::Value)
    }

    fn string_value(&mut self) -> Result<Place, SyntaxError> {
        if let Token::String(bytes) = self.advance()? {
            let constant = self.string(&bytes);
            self.emit(Op::Constant(constant));
        }
        Ok(Place::Value)
    }

    fn rest(&mut self) -> Result<Place, SyntaxError> {
        if !self.function().is_vararg {
            return Err(self.lexer.near("cannot use '...' outside a vararg function"));
        }
        self.advance()?;
        if let Some(at) = self.function().vararg_table.take() {
            self.function().code[at] = Op::Nil(1);
        }
        self.emit(Op::Vararg(Count::ONE));
        Ok(Place::Vararg)
    }

    /// Compiles a name or parenthesized expression, followed by any field accesses, indexing and calls.
    pub(super) fn suffixed(&mut self) -> Result<Place, SyntaxError> {
        let mut place = if self.is("(") {
            let line = self.line;
            self.advance()?;
            self.value()?;
            self.expect_closing(")", "(", line)?;
            Place::Value
        } else if matches!(self.token, Token::Name(_)) {
            let name = self.name()?;
            self.resolve(name)?
        } else {
            return Err(self.lexer.near("unexpected symbol"));
        };
        loop {
            match &self.token {
                Token::Sign(".") => {
                    self.read(place);
                    self.advance()?;
                    place = Place::Field(self.name()?);
                }
                Token::Sign("[") => {
                    self.read(place);
                    self.advance()?;
                    self.value()?;
                    self.expect("]")?;
                    place = Place::Item;
                }
                Token::Sign(":") => {
                    self.read(place);
                    self.advance()?;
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
        let line = self.line;
        let mut arguments = Count::exactly(before + 1);
        match self.token {
            Token::String(_) => _ = self.string_value()?,
            Token::Sign("{") => _ = self.constructor()?,
            Token::Sign("(") => {
                if line != self.last_line {
                    return Err(self.lexer.near("ambiguous syntax (function call x new statement)"));
                }
                self.advance()?;
                arguments = Count::exactly(before);
                if !self.is(")") {
                    arguments = self.values(None)?.plus(before);
                }
                self.expect_closing(")", "(", line)?;
            }
            _ => return Err(self.lexer.near("function arguments expected")),
        }
        self.emit_at(line, Op::Call { arguments, results: Count::ONE });
        Ok(())
    }

    fn constructor(&mut self) -> Result<Place, SyntaxError> {
        let line = self.line;
        let table = self.emit(Op::Table { list: 0, fields: 0 });
        self.expect("{")?;
        let (mut stored, mut waiting, mut fields) = (0_u32, 0_u16, 0_u16);
        while !self.is("}") {
            let is_named = matches!(self.token, Token::Name(_)) && *self.peek()? == Token::Sign("=");
            if is_named || self.is("[") {
                self.store_items(&mut stored, &mut waiting, false);
                self.field(is_named)?;
                fields = fields.saturating_add(1);
            } else {
                let item = self.expression()?;
                let is_last = !self.is(",") && !self.is(";");
                let is_open = is_last && self.open(item);
                self.read(item);
                waiting += 1;
                if is_open || waiting == MAX_ITEMS {
                    self.store_items(&mut stored, &mut waiting, is_open);
                }
            }
            if !self.accept(",")? && !self.accept(";")? {
                break;
            }
        }
        self.store_items(&mut stored, &mut waiting, false);
        self.expect_closing("}", "{", line)?;
        self.function().code[table] = Op::Table { list: stored.min(64) as u16, fields: fields.min(64) };
        Ok(Place::Value)
    }

    /// Stores the constructor items pending on the stack. If `is_open`, the last one may expand to several
    /// values.
    fn store_items(&mut self, stored: &mut u32, waiting: &mut u16, is_open: bool) {
        if *waiting > 0 {
            let values = if is_open { Count::and_all(*waiting - 1) } else { Count::exactly(*waiting) };
            self.emit(Op::AddList { first: *stored, values });
            *stored += u32::from(std::mem::take(waiting));
        }
    }

    /// Compiles `name = value` or `[key] = value` in a table constructor.
    fn field(&mut self, is_named: bool) -> Result<(), SyntaxError> {
        let op = if is_named {
            Op::AddField(self.name()?)
        } else {
            self.expect("[")?;
            self.value()?;
            self.expect("]")?;
            Op::AddItem
        };
        self.expect("=")?;
        self.value()?;
        self.emit(op);
        Ok(())
    }

    /// Compiles the parameters and body of a function, leaving the closure on the stack.
    pub(super) fn body(&mut self, is_method: bool, line: u32) -> Result<(), SyntaxError> {
        self.functions.push(Function::new(line));
        if is_method {
            let this = self.string(b"self");
            self.declare(this)?;
        }
        self.expect("(")?;
        while !self.is(")") {
            if self.accept("...")? {
                self.function().is_vararg = true;
                break;
            }
            if !matches!(self.token, Token::Name(_)) {
                return Err(self.lexer.near("<name> or '...' expected"));
            }
            let name = self.name()?;
            self.declare(name)?;
            if !self.accept(",")? {
                break;
            }
            if self.is(")") {
                return Err(self.lexer.near("<name> or '...' expected"));
            }
        }
        self.expect(")")?;
        self.function().parameters = self.function().locals() as u16;
        if self.function().is_vararg {
            let table = self.emit(Op::VarargTable);
            self.function().vararg_table = Some(table);
            let name = self.string(b"arg");
            self.declare(name)?;
        }
        self.block()?;
        self.expect_closing("end", "function", line)?;
        self.emit(Op::Return(Count::NONE));
        let function = self.finish_function();
        self.emit(Op::Closure(function));
        Ok(())
    }
}
