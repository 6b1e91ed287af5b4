//! Expressions. Each leaves one value on the stack.

use bytes::Bytes;

use super::{CALLED, Compiler};
use crate::{
    code::{ALL, Constant, Name, Op},
    lexer::{Syntax, Token},
};

/// Number of list items that a table constructor stores per batch.
const LIST_LENGTH: usize = 50;
/// Maximum number of call arguments or expressions in a list.
const VALUES_MAX: usize = 250;

/// Precedence of unary operators.
const UNARY: u8 = 8;

/// Compile-time information about an expression's result.
#[derive(Default)]
pub(super) struct ExpressionInfo {
    /// The name in the source.
    name: Option<Name>,
    /// The instruction that can produce multiple values.
    pub(super) open: Option<usize>,
    /// The constant's index, if the value is a constant.
    constant: Option<u32>,
    /// Number of operands that the last instruction concatenated.
    joined: u16,
}

/// A location to load from or store to. Its operands are on the stack.
pub(super) enum Place {
    Local(usize),
    Upvalue(u16, Box<[u8]>),
    Global(u32),
    /// A constant key of the table on the stack.
    Field(u32, Option<Name>),
    /// Table and key are on the stack.
    Element(Option<Name>),
    /// The value itself is on the stack.
    Value(ExpressionInfo),
}

fn name(kind: &'static str, text: &[u8]) -> Option<Name> {
    Some(Name { kind, text: Bytes::copy_from_slice(text) })
}

/// Returns a binary operator's left and right precedence.
fn binds(sign: &str) -> Option<(u8, u8)> {
    Some(match sign {
        "or" => (1, 1),
        "and" => (2, 2),
        "<" | ">" | "<=" | ">=" | "~=" | "==" => (3, 3),
        ".." => (5, 4),
        "+" | "-" => (6, 6),
        "*" | "/" | "%" => (7, 7),
        "^" => (10, 9),
        _ => return None,
    })
}

impl Compiler<'_> {
    pub(super) fn expression(&mut self) -> Syntax<ExpressionInfo> {
        self.binary(0)
    }

    /// Compiles an expression whose operators bind tighter than `limit`.
    fn binary(&mut self, limit: u8) -> Syntax<ExpressionInfo> {
        self.enter()?;
        let unary = [("not", Op::Not), ("-", Op::Negate), ("#", Op::Length)];
        let unary = unary.into_iter().find(|(sign, _)| self.is_at(sign));
        let mut left = match unary {
            Some((_, op)) => {
                self.advance()?;
                let operand = self.binary(UNARY)?;
                self.unary(op, operand)
            }
            None => self.simple()?,
        };
        while let Token::Fixed(sign) = self.current.token
            && let Some((binds_left, binds_right)) = binds(sign)
            && binds_left > limit
        {
            self.advance()?;
            left = match sign {
                "and" | "or" => {
                    let jump = self.emit(if sign == "and" { Op::And(0) } else { Op::Or(0) });
                    self.binary(binds_right)?;
                    self.land(jump);
                    ExpressionInfo::default()
                }
                _ => {
                    let right = self.binary(binds_right)?;
                    self.combine(sign, left, right)
                }
            };
        }
        self.levels -= 1;
        Ok(left)
    }

    fn unary(&mut self, op: Op, operand: ExpressionInfo) -> ExpressionInfo {
        if let (Op::Negate, Some(constant)) = (op, operand.constant)
            && let Constant::Number(number) = self.function().made.constants[constant as usize]
        {
            self.drop_last();
            return self.constant_number(-number);
        }
        let at = self.emit(op);
        self.call_it(at, 0, operand.name);
        ExpressionInfo::default()
    }

    fn combine(
        &mut self,
        sign: &str,
        left: ExpressionInfo,
        right: ExpressionInfo,
    ) -> ExpressionInfo {
        let op = match sign {
            "+" => Op::Add,
            "-" => Op::Subtract,
            "*" => Op::Multiply,
            "/" => Op::Divide,
            "%" => Op::Modulo,
            "^" => Op::Power,
            "==" => Op::Equal,
            "~=" => Op::Unequal,
            "<" => Op::Less,
            "<=" => Op::LessOrEqual,
            ">" => Op::Greater,
            ">=" => Op::GreaterOrEqual,
            _ => {
                // Merge consecutive concatenations into one instruction.
                if right.joined > 0 {
                    let former = self.function().made.code.pop();
                    self.function().made.lines.pop();
                    self.function().height += former.map_or(0, |op| -op.growth()) as usize;
                }
                let joined = right.joined.max(1) + 1;
                let at = self.emit(Op::Concat(joined));
                if right.joined == 0 {
                    self.call_it(at, 0, right.name);
                }
                self.call_it(at, joined - 1, left.name);
                return ExpressionInfo { joined, ..ExpressionInfo::default() };
            }
        };
        let at = self.emit(op);
        self.call_it(at, 1, left.name);
        self.call_it(at, 0, right.name);
        ExpressionInfo::default()
    }

    /// Removes the last instruction, which must push one value.
    fn drop_last(&mut self) {
        let function = self.function();
        function.made.code.pop();
        function.made.lines.pop();
        function.height -= 1;
    }

    fn constant_number(&mut self, number: f64) -> ExpressionInfo {
        let constant = self.number(number);
        self.emit(Op::Constant(constant));
        ExpressionInfo { constant: Some(constant), ..ExpressionInfo::default() }
    }

    fn simple(&mut self) -> Syntax<ExpressionInfo> {
        let pushed = match &self.current.token {
            Token::Number(number) => {
                let number = *number;
                self.advance()?;
                return Ok(self.constant_number(number));
            }
            Token::String(text) => {
                let text = text.clone();
                self.advance()?;
                let constant = self.text(&text);
                self.emit(Op::Constant(constant));
                return Ok(ExpressionInfo {
                    constant: Some(constant),
                    ..ExpressionInfo::default()
                });
            }
            Token::Fixed(word @ ("nil" | "true" | "false")) => {
                let op = match *word {
                    "nil" => Op::Nil,
                    "true" => Op::True,
                    _ => Op::False,
                };
                self.advance()?;
                self.emit(op);
                ExpressionInfo::default()
            }
            Token::Fixed("...") => {
                if !self.function().made.is_variadic {
                    return Err(self.error("cannot use '...' outside a vararg function"));
                }
                let arg = &mut self.function().made.arg;
                *arg = arg.map(|_| false);
                self.advance()?;
                let open = self.emit(Op::Varargs { results: 1 });
                ExpressionInfo { open: Some(open), ..ExpressionInfo::default() }
            }
            Token::Fixed("{") => {
                self.table()?;
                ExpressionInfo::default()
            }
            Token::Fixed("function") => {
                self.advance()?;
                let line = self.last_line;
                self.body(false, line)?;
                ExpressionInfo::default()
            }
            _ => {
                let place = self.place()?;
                self.load(place)
            }
        };
        Ok(pushed)
    }

    /// Resolves a name to a local, an upvalue or a global.
    pub(super) fn resolve(&mut self, text: &[u8]) -> Syntax<Place> {
        let level = self.functions.len() - 1;
        if let Some(local) = self.find_local(level, text) {
            return Ok(Place::Local(local));
        }
        Ok(match self.find_upvalue(level, text)? {
            Some(upvalue) => Place::Upvalue(upvalue, text.into()),
            None => Place::Global(self.text(text)),
        })
    }

    fn constant_text(&mut self, constant: u32) -> Bytes {
        match &self.function().made.constants[constant as usize] {
            Constant::Text(text) => text.clone(),
            Constant::Number(_) => Bytes::from_static(b"?"),
        }
    }

    /// Puts the value of a place on the stack.
    pub(super) fn load(&mut self, place: Place) -> ExpressionInfo {
        let name = match place {
            Place::Value(pushed) => return pushed,
            Place::Local(local) => {
                let text = self.function().locals[local].name.clone();
                self.emit_about(local, Op::Local);
                name("local", &text)
            }
            Place::Upvalue(upvalue, text) => {
                self.emit(Op::Upvalue(upvalue));
                name("upvalue", &text)
            }
            Place::Global(constant) => {
                self.emit(Op::Global(constant));
                Some(Name { kind: "global", text: self.constant_text(constant) })
            }
            Place::Field(constant, table) => {
                let at = self.emit(Op::Field(constant));
                self.call_it(at, 0, table);
                Some(Name { kind: "field", text: self.constant_text(constant) })
            }
            Place::Element(table) => {
                let at = self.emit(Op::Index);
                self.call_it(at, 1, table);
                name("field", b"?")
            }
        };
        ExpressionInfo { name, ..ExpressionInfo::default() }
    }

    /// Compiles a name or parenthesized expression with its suffixes: fields, indexes and calls.
    pub(super) fn place(&mut self) -> Syntax<Place> {
        let mut place = match &self.current.token {
            Token::Name(_) => {
                let name = self.name()?;
                self.resolve(&name)?
            }
            Token::Fixed("(") => {
                let line = self.current.line;
                self.advance()?;
                let pushed = self.expression()?;
                self.expect_end(")", "(", line)?;
                Place::Value(ExpressionInfo { open: None, constant: None, ..pushed })
            }
            _ => return Err(self.error("unexpected symbol")),
        };
        loop {
            place = match &self.current.token {
                Token::Fixed(".") => self.field_of(place)?,
                Token::Fixed("[") => {
                    let table = self.load(place).name;
                    self.advance()?;
                    let key = self.expression()?;
                    self.expect("]")?;
                    match key.constant.map(|at| (at, self.is_text(at))) {
                        Some((constant, true)) => {
                            self.drop_last();
                            Place::Field(constant, table)
                        }
                        _ => Place::Element(table),
                    }
                }
                Token::Fixed(":") => {
                    let object = self.load(place).name;
                    self.advance()?;
                    let method = self.name()?;
                    let constant = self.text(&method);
                    let at = self.emit(Op::Method(constant));
                    self.call_it(at, 0, object);
                    Place::Value(self.call(name("method", &method), 1)?)
                }
                Token::Fixed("(" | "{") | Token::String(_) => {
                    let function = self.load(place).name;
                    Place::Value(self.call(function, 0)?)
                }
                _ => return Ok(place),
            }
        }
    }

    /// Compiles a field access on `place`. The current token is the separator.
    pub(super) fn field_of(&mut self, place: Place) -> Syntax<Place> {
        let table = self.load(place).name;
        self.advance()?;
        let key = self.name()?;
        Ok(Place::Field(self.text(&key), table))
    }

    fn is_text(&mut self, constant: u32) -> bool {
        matches!(self.function().made.constants[constant as usize], Constant::Text(_))
    }

    /// Compiles a call. The function and `given` arguments are already on the stack.
    fn call(&mut self, function: Option<Name>, given: usize) -> Syntax<ExpressionInfo> {
        let line = self.current.line;
        let (mut count, mut open) = (1, None);
        match &self.current.token {
            Token::Fixed("{") => self.table()?,
            Token::String(_) => drop(self.simple()?),
            Token::Fixed("(") => {
                if line != self.last_line {
                    return Err(self.error("ambiguous syntax (function call x new statement)"));
                }
                self.advance()?;
                (count, open) = match self.is_at(")") {
                    true => (0, None),
                    false => self.expressions()?,
                };
                self.expect_end(")", "(", line)?;
            }
            _ => return Err(self.error("function arguments expected")),
        }
        let is_open = open.is_some();
        open.into_iter().for_each(|open| self.want(open, ALL));
        let args = (given + count - usize::from(is_open)) as u8;
        let at = self.emit(Op::Call { args, is_open, results: 1 });
        self.function().made.lines[at] = line;
        self.call_it(at, CALLED, function);
        Ok(ExpressionInfo { open: Some(at), ..ExpressionInfo::default() })
    }

    /// Compiles an expression list. Returns its length and the instruction that may produce more
    /// values.
    pub(super) fn expressions(&mut self) -> Syntax<(usize, Option<usize>)> {
        let (mut count, mut open) = (1, self.expression()?.open);
        while self.take(",")? {
            open = self.expression()?.open;
            count += 1;
            if count > VALUES_MAX {
                return Err(self.error("function or expression too complex"));
            }
        }
        Ok((count, open))
    }

    fn table(&mut self) -> Syntax<()> {
        let line = self.current.line;
        let made = self.emit(Op::NewTable { array: 0, others: 0 });
        let place = self.function().height - 1;
        self.expect("{")?;
        let (mut listed, mut others, mut open) = (0_usize, 0, None);
        while !self.is_at("}") {
            let is_named =
                matches!(self.current.token, Token::Name(_)) && *self.ahead()? == Token::Fixed("=");
            let is_pair = is_named || self.is_at("[");
            // Only the last item can produce multiple values.
            open = None;
            if listed > 0 && listed.is_multiple_of(LIST_LENGTH) {
                self.store_list(place, listed);
            }
            if is_pair {
                if is_named {
                    let name = self.name()?;
                    let constant = self.text(&name);
                    self.emit(Op::Constant(constant));
                } else {
                    self.advance()?;
                    self.expression()?;
                    self.expect("]")?;
                }
                self.expect("=")?;
                self.expression()?;
                self.emit(Op::StoreInto(place as u16));
                others += 1;
            } else {
                open = self.expression()?.open;
                listed += 1;
            }
            if !self.take(",")? && !self.take(";")? {
                break;
            }
        }
        self.expect_end("}", "{", line)?;
        open.into_iter().for_each(|open| self.want(open, ALL));
        self.store_list(place, listed);
        let array = rounded(listed - usize::from(open.is_some()));
        self.function().made.code[made] = Op::NewTable { array, others: rounded(others) };
        Ok(())
    }

    /// Stores the pending items above the table. `listed` is the total item count so far.
    fn store_list(&mut self, place: usize, listed: usize) {
        let count = self.function().height - 1 - place;
        if count > 0 {
            self.emit(Op::StoreList { place: place as u16, first: (listed - count + 1) as u32 });
            self.function().height = place + 1;
        }
    }

    /// Compiles a function's parameters and body, through `end`.
    pub(super) fn body(&mut self, is_method: bool, line: u32) -> Syntax<()> {
        self.begin_function(line);
        self.expect("(")?;
        let mut parameters: Vec<Box<[u8]>> = vec![];
        if is_method {
            parameters.push((*b"self").into());
        }
        while !self.is_at(")") {
            if self.take("...")? {
                (self.function().made.is_variadic, self.function().made.arg) = (true, Some(true));
                break;
            }
            match self.current.token {
                Token::Name(_) => parameters.push(self.name()?),
                _ => return Err(self.error("<name> or '...' expected")),
            }
            if !self.take(",")? {
                break;
            }
            if self.is_at(")") {
                return Err(self.error("<name> or '...' expected"));
            }
        }
        let count = parameters.len();
        self.function().made.parameters = count as u16;
        if self.function().made.is_variadic {
            // Legacy scripts read their varargs from `arg`.
            parameters.push((*b"arg").into());
        }
        self.function().height = parameters.len();
        for (place, name) in parameters.into_iter().enumerate() {
            self.declare(name, place, true)?;
        }
        self.expect(")")?;
        self.block()?;
        let last_line = self.current.line;
        self.expect_end("end", "function", line)?;
        self.last_line = last_line;
        let made = self.end_function();
        self.function().made.functions.push(made.into());
        let number = self.function().made.functions.len() - 1;
        self.emit(Op::Closure(number as u32));
        Ok(())
    }
}

/// Rounds up like reference Lua, which encodes table sizes in eight bits.
fn rounded(mut length: usize) -> u16 {
    let mut halved = 0;
    while length >= 16 {
        length = length.div_ceil(2);
        halved += 1;
    }
    u16::try_from(length << halved).unwrap_or(u16::MAX)
}
