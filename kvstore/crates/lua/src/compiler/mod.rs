//! A single-pass compiler from source text to bytecode. It builds no syntax tree.
//!
//! An expression leaves its value on the stack. An assignable expression is held as a `Place`
//! until the following tokens show whether it is read or written. Between statements, a stack frame contains
//! only local variables, so a variable's slot is the number of locals in scope when it is declared.

mod builder;
mod function;
mod parser;
mod tokens;

pub(crate) use self::parser::compile;
