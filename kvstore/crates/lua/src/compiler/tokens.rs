//! The parser's cursor over the tokens, with one token of lookahead.

use crate::lexer::{Lexer, SyntaxError, Token};

pub(super) struct Tokens<'s> {
    pub(super) lexer: Lexer<'s>,
    pub(super) current: Token<'s>,
    /// The lines of the current token and of the previous one.
    pub(super) line: u32,
    pub(super) last_line: u32,
    /// The lookahead token and its line, if one has been peeked.
    ahead: Option<(Token<'s>, u32)>,
}

impl<'s> Tokens<'s> {
    /// Starts before the first token.
    pub(super) fn new(source: &'s [u8]) -> Self {
        Self { lexer: Lexer::new(source), current: Token::End, line: 1, last_line: 1, ahead: None }
    }

    /// Consumes and returns the current token.
    pub(super) fn advance(&mut self) -> Result<Token<'s>, SyntaxError> {
        self.last_line = self.line;
        let (next, line) = match self.ahead.take() {
            Some(ahead) => ahead,
            None => (self.lexer.next()?, self.lexer.line),
        };
        self.line = line;
        Ok(std::mem::replace(&mut self.current, next))
    }

    /// Returns the token after the current one without consuming either.
    pub(super) fn peek(&mut self) -> Result<&Token<'s>, SyntaxError> {
        if self.ahead.is_none() {
            self.ahead = Some((self.lexer.next()?, self.lexer.line));
        }
        Ok(self.ahead.as_ref().map_or(&Token::End, |(token, _)| token))
    }

    /// Builds an error that quotes the most recently read token.
    pub(super) fn error(&self, what: &str) -> SyntaxError {
        self.lexer.near(what)
    }

    pub(super) fn is(&self, sign: &str) -> bool {
        matches!(&self.current, Token::Sign(this) if *this == sign)
    }

    pub(super) fn is_block_end(&self) -> bool {
        matches!(self.current, Token::End | Token::Sign("end" | "else" | "elseif" | "until"))
    }

    /// Consumes the current token if it is `sign`.
    pub(super) fn accept(&mut self, sign: &str) -> Result<bool, SyntaxError> {
        let is_present = self.is(sign);
        if is_present {
            self.advance()?;
        }
        Ok(is_present)
    }

    pub(super) fn expect(&mut self, sign: &str) -> Result<(), SyntaxError> {
        if self.accept(sign)? { Ok(()) } else { Err(self.error(&format!("'{sign}' expected"))) }
    }

    /// Expects `sign`, which closes the `opening` token on `line`.
    pub(super) fn expect_closing(&mut self, sign: &str, opening: &str, line: u32) -> Result<(), SyntaxError> {
        if line == self.line || self.is(sign) {
            return self.expect(sign);
        }
        Err(self.error(&format!("'{sign}' expected (to close '{opening}' at line {line})")))
    }
}
