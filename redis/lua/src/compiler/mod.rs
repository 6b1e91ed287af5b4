//! A single-pass compiler from tokens to instructions.
//!
//! A function's locals are at the bottom of its stack frame, with temporaries above them. A local
//! stays where its initial value was pushed, so the stack height is always known at compile time.
//! The compiler knows only at the end of a scope whether a closure captures a local. It then
//! patches that local's instructions to their shared variants.

mod expressions;
mod statements;

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;

use crate::{
    code::{ALL, Capture, Constant, Name, Op, OperandName, Prototype},
    lexer::{Lexer, SpannedToken, Syntax, SyntaxError, Token},
};

/// The limits of reference Lua.
const LOCALS_MAX: usize = 200;
const UPVALUES_MAX: usize = 60;
const LEVELS_MAX: usize = 200;

/// The operand number that denotes the called function.
pub(crate) const CALLED: u16 = u16::MAX;

/// Compiles a script. `name` appears in error messages.
pub(crate) fn compile(source: &[u8], name: &str) -> Syntax<Prototype> {
    let mut lexer = Lexer::new(source);
    let current = lexer.next()?;
    let mut compiler = Compiler {
        lexer,
        current,
        ahead: None,
        last_line: 1,
        functions: vec![],
        levels: 0,
        script: name.into(),
    };
    compiler.begin_function(0);
    compiler.function().made.is_variadic = true;
    compiler.block()?;
    if compiler.current.token != Token::End {
        return Err(compiler.error("'<eof>' expected"));
    }
    Ok(compiler.end_function())
}

struct Local {
    name: Box<[u8]>,
    place: u16,
    /// The instructions that access the local.
    uses: Vec<usize>,
    /// Whether a closure captures the local.
    is_shared: bool,
    is_parameter: bool,
}

/// A loop that a `break` may leave.
struct Loop {
    height: usize,
    breaks: Vec<usize>,
}

#[derive(Default)]
struct Function {
    made: Prototype,
    /// The locals in scope.
    locals: Vec<Local>,
    upvalues: Vec<Box<[u8]>>,
    texts: BTreeMap<Bytes, u32>,
    numbers: BTreeMap<u64, u32>,
    /// Number of values in the stack frame.
    height: usize,
    loops: Vec<Loop>,
    /// The first line; 0 for the main chunk.
    line: u32,
}

pub(super) struct Compiler<'a> {
    lexer: Lexer<'a>,
    current: SpannedToken,
    ahead: Option<SpannedToken>,
    /// The line of the previous token.
    last_line: u32,
    /// The functions being compiled, innermost last.
    functions: Vec<Function>,
    /// Nesting depth of expressions and statements.
    levels: usize,
    script: Arc<str>,
}

impl Compiler<'_> {
    fn function(&mut self) -> &mut Function {
        self.functions.last_mut().expect("a script is a function")
    }

    fn begin_function(&mut self, line: u32) {
        let made = Prototype { script: Arc::clone(&self.script), ..Prototype::default() };
        self.functions.push(Function { made, line, ..Function::default() });
    }

    fn end_function(&mut self) -> Prototype {
        self.close_scope(0);
        self.emit(Op::Return { count: 0, is_open: false });
        self.functions.pop().expect("a function has begun").made
    }

    // Tokens.

    fn advance(&mut self) -> Syntax<SpannedToken> {
        self.last_line = self.current.line;
        let next = match self.ahead.take() {
            Some(ahead) => ahead,
            None => self.lexer.next()?,
        };
        Ok(std::mem::replace(&mut self.current, next))
    }

    fn ahead(&mut self) -> Syntax<&Token> {
        if self.ahead.is_none() {
            self.ahead = Some(self.lexer.next()?);
        }
        Ok(self.ahead.as_ref().map_or(&Token::End, |ahead| &ahead.token))
    }

    fn is_at(&self, word: &str) -> bool {
        matches!(self.current.token, Token::Fixed(fixed) if fixed == word)
    }

    fn take(&mut self, word: &str) -> Syntax<bool> {
        let is_here = self.is_at(word);
        if is_here {
            self.advance()?;
        }
        Ok(is_here)
    }

    fn expect(&mut self, word: &str) -> Syntax<()> {
        match self.take(word)? {
            true => Ok(()),
            false => Err(self.error(format_args!("'{word}' expected"))),
        }
    }

    /// Expects `word`, which closes the `begin` token on `line`.
    fn expect_end(&mut self, word: &str, begin: &str, line: u32) -> Syntax<()> {
        if self.is_at(word) || line == self.current.line {
            return self.expect(word);
        }
        Err(self.error(format_args!("'{word}' expected (to close '{begin}' at line {line})")))
    }

    fn name(&mut self) -> Syntax<Box<[u8]>> {
        if !matches!(self.current.token, Token::Name(_)) {
            return Err(self.error("'<name>' expected"));
        }
        match self.advance()?.token {
            Token::Name(name) => Ok(name),
            _ => unreachable!("it was a name"),
        }
    }

    fn error(&self, what: impl fmt::Display) -> Box<SyntaxError> {
        self.lexer.error(what, &self.current)
    }

    fn check_limit(&self, count: usize, most: usize, what: &'static str) -> Syntax<()> {
        if count <= most {
            return Ok(());
        }
        let function = match self.functions.last().map_or(0, |function| function.line) {
            0 => "main function".to_string(),
            line => format!("function at line {line}"),
        };
        Err(Box::new(SyntaxError::Limit { line: self.current.line, function, most, what }))
    }

    fn enter(&mut self) -> Syntax<()> {
        self.levels += 1;
        match self.levels > LEVELS_MAX {
            true => Err(self.error("chunk has too many syntax levels")),
            false => Ok(()),
        }
    }

    // Instructions.

    fn emit(&mut self, op: Op) -> usize {
        let line = self.last_line;
        let function = self.function();
        function.height = function.height.saturating_add_signed(op.growth());
        function.made.code.push(op);
        function.made.lines.push(line);
        function.made.code.len() - 1
    }

    fn here(&mut self) -> u32 {
        self.function().made.code.len() as u32
    }

    /// Patches a jump to target the next instruction.
    fn land(&mut self, jump: usize) {
        let here = self.here();
        match &mut self.function().made.code[jump] {
            Op::Jump(to) | Op::JumpIfFalse(to) | Op::And(to) | Op::Or(to) => *to = here,
            Op::ForNext { exit, .. } | Op::ForEach { exit, .. } => *exit = here,
            other => unreachable!("{other:?} does not jump"),
        }
    }

    fn truncate(&mut self, height: usize) {
        if self.function().height != height {
            self.emit(Op::Truncate(height as u16));
            self.function().height = height;
        }
    }

    fn text(&mut self, text: &[u8]) -> u32 {
        let function = self.function();
        if let Some(number) = function.texts.get(text) {
            return *number;
        }
        let (number, text) = (function.made.constants.len() as u32, Bytes::copy_from_slice(text));
        function.made.constants.push(Constant::Text(text.clone()));
        function.texts.insert(text, number);
        number
    }

    fn number(&mut self, value: f64) -> u32 {
        let function = self.function();
        let next = function.made.constants.len() as u32;
        let number = *function.numbers.entry(value.to_bits()).or_insert(next);
        if number == next {
            function.made.constants.push(Constant::Number(value));
        }
        number
    }

    /// Records an operand's name for error messages.
    fn call_it(&mut self, at: usize, operand: u16, name: Option<Name>) {
        let named = name.map(|name| OperandName { at: at as u32, operand, name });
        self.function().made.names.extend(named);
    }

    /// Sets the result count of a call or vararg instruction.
    fn want(&mut self, open: usize, wanted: u8) {
        match &mut self.function().made.code[open] {
            Op::Call { results, .. } | Op::Varargs { results } => *results = wanted,
            other => unreachable!("{other:?} has one result"),
        }
        if wanted != ALL {
            let function = self.function();
            function.height = function.height + usize::from(wanted) - 1;
        }
    }

    // Scopes.

    /// Declares the value at stack index `place` as a local.
    fn declare(&mut self, name: Box<[u8]>, place: usize, is_parameter: bool) -> Syntax<()> {
        let local =
            Local { name, place: place as u16, uses: vec![], is_shared: false, is_parameter };
        self.function().locals.push(local);
        let count = self.function().locals.len();
        if !is_parameter {
            self.emit_about(count - 1, Op::Declare);
        }
        self.check_limit(count, LOCALS_MAX, "local variables")
    }

    /// Emits an instruction that accesses a local, and records it for patching.
    fn emit_about(&mut self, local: usize, op: fn(u16) -> Op) -> usize {
        let place = self.function().locals[local].place;
        let at = self.emit(op(place));
        self.function().locals[local].uses.push(at);
        at
    }

    /// Ends the scope of all locals after the first `kept`.
    fn close_scope(&mut self, kept: usize) {
        let Function { locals, made, .. } = self.function();
        for local in locals.drain(kept..).filter(|local| local.is_shared) {
            if local.is_parameter {
                made.shared.push(local.place);
            }
            for at in local.uses {
                let op = &mut made.code[at];
                *op = match *op {
                    Op::Declare(place) => Op::DeclareShared(place),
                    Op::Local(place) => Op::Shared(place),
                    Op::SetLocal(place) => Op::SetShared(place),
                    other => other,
                };
            }
        }
    }

    fn find_local(&self, level: usize, name: &[u8]) -> Option<usize> {
        self.functions[level].locals.iter().rposition(|local| &*local.name == name)
    }

    /// Finds or creates the upvalue for a variable of an enclosing function.
    fn find_upvalue(&mut self, level: usize, name: &[u8]) -> Syntax<Option<u16>> {
        let known = self.functions[level].upvalues.iter().position(|upvalue| &**upvalue == name);
        if let Some(known) = known {
            return Ok(Some(known as u16));
        }
        let Some(outer) = level.checked_sub(1) else { return Ok(None) };
        let capture = if let Some(at) = self.find_local(outer, name) {
            let local = &mut self.functions[outer].locals[at];
            local.is_shared = true;
            Capture::Local(local.place)
        } else if let Some(upvalue) = self.find_upvalue(outer, name)? {
            Capture::Upvalue(upvalue)
        } else {
            return Ok(None);
        };
        let function = &mut self.functions[level];
        function.upvalues.push(name.into());
        function.made.captures.push(capture);
        let count = function.upvalues.len();
        self.check_limit(count, UPVALUES_MAX, "upvalues")?;
        Ok(Some(count as u16 - 1))
    }
}
