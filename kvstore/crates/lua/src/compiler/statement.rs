//! Compiles statements.

use super::{
    super::{
        chunk::{Count, Op},
        lexer::{SyntaxError, Token},
    },
    Compiler,
    scope::Place,
};

impl Compiler<'_> {
    /// Compiles statements up to the end of the block, then closes the scope of their locals.
    pub(super) fn block(&mut self) -> Result<(), SyntaxError> {
        let outer = self.function().locals();
        self.statements()?;
        self.close_scope(outer);
        Ok(())
    }

    fn statements(&mut self) -> Result<(), SyntaxError> {
        self.nested(|this| {
            while !matches!(this.token, Token::End | Token::Sign("end" | "else" | "elseif" | "until")) {
                let is_last = matches!(this.token, Token::Sign("return" | "break"));
                this.statement()?;
                this.accept(";")?;
                if is_last {
                    break;
                }
            }
            Ok(())
        })
    }

    fn statement(&mut self) -> Result<(), SyntaxError> {
        let line = self.line;
        let Token::Sign(sign) = self.token else { return self.assignment_or_call() };
        match sign {
            "if" => self.if_statement(line),
            "while" => self.while_loop(line),
            "for" => self.for_loop(line),
            "repeat" => self.repeat_loop(line),
            "function" => self.function_statement(line),
            "do" => {
                self.advance()?;
                self.block()?;
                self.expect_closing("end", "do", line)
            }
            "local" => {
                self.advance()?;
                if self.accept("function")? { self.local_function(line) } else { self.local_variables() }
            }
            "return" => self.return_statement(),
            "break" => {
                self.advance()?;
                self.leave_loop()
            }
            _ => self.assignment_or_call(),
        }
    }

    fn if_statement(&mut self, line: u32) -> Result<(), SyntaxError> {
        let mut exits = Vec::new();
        loop {
            // Skip `if` or `elseif`.
            self.advance()?;
            self.value()?;
            self.expect("then")?;
            let otherwise = self.emit(Op::JumpIfFalse(0));
            self.block()?;
            let goes_on = self.is("elseif") || self.is("else");
            if goes_on {
                exits.push(self.emit(Op::Jump(0)));
            }
            self.patch_jump_to_here(otherwise);
            if self.accept("else")? {
                self.block()?;
            }
            if !self.is("elseif") || !goes_on {
                break;
            }
        }
        self.expect_closing("end", "if", line)?;
        for exit in exits {
            self.patch_jump_to_here(exit);
        }
        Ok(())
    }

    fn while_loop(&mut self, line: u32) -> Result<(), SyntaxError> {
        self.advance()?;
        let start = self.here();
        self.value()?;
        let exit = self.emit(Op::JumpIfFalse(0));
        self.expect("do")?;
        self.open_loop();
        self.block()?;
        self.expect_closing("end", "while", line)?;
        self.emit_back(Op::Jump(0), start);
        self.patch_jump_to_here(exit);
        self.close_loop();
        Ok(())
    }

    fn repeat_loop(&mut self, line: u32) -> Result<(), SyntaxError> {
        self.advance()?;
        let start = self.here();
        self.open_loop();
        let outer = self.function().locals();
        self.statements()?;
        self.expect_closing("until", "repeat", line)?;
        // The block's locals are in scope in the condition, so both branches must pop them.
        self.value()?;
        let exit = self.emit(Op::JumpIfTrue(0));
        let inner = self.function().locals() - outer;
        if inner > 0 {
            self.emit(Op::Drop(inner as u16));
        }
        self.emit_back(Op::Jump(0), start);
        self.patch_jump_to_here(exit);
        self.close_scope(outer);
        self.close_loop();
        Ok(())
    }

    fn for_loop(&mut self, line: u32) -> Result<(), SyntaxError> {
        self.advance()?;
        let first = self.name()?;
        self.open_loop();
        let outer = self.function().locals();
        if self.is("=") {
            self.counting_loop(first)?;
        } else if self.is(",") || self.is("in") {
            self.iterating_loop(first)?;
        } else {
            return Err(self.lexer.near("'=' or 'in' expected"));
        }
        self.expect_closing("end", "for", line)?;
        self.close_scope(outer);
        self.close_loop();
        Ok(())
    }

    /// Declares the control variables of a loop, under names that scripts cannot refer to.
    fn declare_hidden(&mut self, names: [&[u8]; 3]) -> Result<(), SyntaxError> {
        for name in names {
            let name = self.string(name);
            self.declare(name)?;
        }
        Ok(())
    }

    fn counting_loop(&mut self, variable: u32) -> Result<(), SyntaxError> {
        self.advance()?;
        self.value()?;
        self.expect(",")?;
        self.value()?;
        if self.accept(",")? {
            self.value()?;
        } else {
            let one = self.number(1.0);
            self.emit(Op::Constant(one));
        }
        self.declare_hidden([b"(for index)", b"(for limit)", b"(for step)"])?;
        self.expect("do")?;
        let prepare = self.emit(Op::ForPrepare(0));
        let outer = self.function().locals();
        let start = self.here();
        self.declare(variable)?;
        self.block()?;
        self.close_scope(outer);
        self.emit_back(Op::ForNext(0), start);
        self.patch_jump_to_here(prepare);
        Ok(())
    }

    fn iterating_loop(&mut self, first: u32) -> Result<(), SyntaxError> {
        let names = self.names(first)?;
        self.expect("in")?;
        let line = self.line;
        self.values(Some(3))?;
        self.declare_hidden([b"(for generator)", b"(for state)", b"(for control)"])?;
        self.expect("do")?;
        let outer = self.function().locals();
        let variables = names.len() as u16;
        let start = self.emit_at(line, Op::ForEach(variables));
        let exit = self.emit(Op::ForEachEnd { variables, jump: 0 });
        for name in names {
            self.declare(name)?;
        }
        self.block()?;
        self.close_scope(outer);
        self.emit_back(Op::Jump(0), start);
        self.patch_jump_to_here(exit);
        Ok(())
    }

    /// Parses the rest of a comma-separated name list.
    fn names(&mut self, first: u32) -> Result<Vec<u32>, SyntaxError> {
        let mut names = vec![first];
        while self.accept(",")? {
            names.push(self.name()?);
            self.check_locals(names.len())?;
        }
        Ok(names)
    }

    fn function_statement(&mut self, line: u32) -> Result<(), SyntaxError> {
        self.advance()?;
        let name = self.name()?;
        let mut place = self.resolve(name)?;
        let mut is_method = false;
        while !is_method && (self.is(".") || self.is(":")) {
            is_method = self.is(":");
            self.advance()?;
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
        self.declare(name)?;
        let place = self.resolve(name)?;
        self.body(false, line)?;
        self.write(place);
        Ok(())
    }

    fn local_variables(&mut self) -> Result<(), SyntaxError> {
        let first = self.name()?;
        let names = self.names(first)?;
        let wanted = names.len() as u16;
        if self.accept("=")? {
            self.values(Some(wanted))?;
        } else {
            self.emit(Op::Nil(wanted));
        }
        for name in names {
            self.declare(name)?;
        }
        Ok(())
    }

    fn return_statement(&mut self) -> Result<(), SyntaxError> {
        self.advance()?;
        let ends = matches!(self.token, Token::End | Token::Sign("end" | "else" | "elseif" | "until" | ";"));
        let count = if ends { Count::NONE } else { self.values(None)? };
        if count == Count::ALL
            && let Some(last) = self.function().code.last_mut()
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
            self.set_results(place, Count::NONE);
        } else if place == Place::Value {
            return Err(self.lexer.near("syntax error"));
        } else if self.is("=") {
            self.advance()?;
            self.values(Some(1))?;
            self.write(place);
        } else if self.is(",") {
            self.assign_several(place)?;
        } else {
            return Err(self.lexer.near("'=' expected"));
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
    fn assign_several(&mut self, first: Place) -> Result<(), SyntaxError> {
        let mut places = vec![self.hold(first)?];
        while self.accept(",")? {
            let place = self.suffixed()?;
            places.push(self.hold(place)?);
            self.check_locals(places.len())?;
        }
        self.expect("=")?;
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
            Place::Value | Place::Call | Place::Vararg => Err(self.lexer.near("syntax error")),
            other => Ok(other),
        }
    }
}
