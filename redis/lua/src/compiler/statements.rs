//! Statements. Each leaves only the locals on the stack.

use super::{Compiler, Loop, expressions::Place};
use crate::{
    code::{ALL, Op},
    lexer::{Syntax, Token},
};

impl Compiler<'_> {
    /// Compiles a block in its own scope.
    pub(super) fn block(&mut self) -> Syntax<()> {
        let (locals, height) = (self.function().locals.len(), self.function().height);
        self.statements()?;
        self.close_scope(locals);
        self.truncate(height);
        Ok(())
    }

    fn statements(&mut self) -> Syntax<()> {
        self.enter()?;
        let mut is_last = false;
        while !is_last && !self.is_at_end() {
            is_last = self.statement()?;
            self.take(";")?;
        }
        self.levels -= 1;
        Ok(())
    }

    fn is_at_end(&self) -> bool {
        let ends = ["else", "elseif", "end", "until"];
        self.current.token == Token::End || ends.iter().any(|word| self.is_at(word))
    }

    /// Compiles a statement. Returns whether it must be the last in its block.
    fn statement(&mut self) -> Syntax<bool> {
        let line = self.current.line;
        let word = match self.current.token {
            Token::Fixed(word) => word,
            _ => "",
        };
        match word {
            "if" => self.if_statement(line)?,
            "while" => self.while_statement(line)?,
            "do" => {
                self.advance()?;
                self.block()?;
                self.expect_end("end", "do", line)?;
            }
            "for" => self.for_statement(line)?,
            "repeat" => self.repeat_statement(line)?,
            "function" => self.function_statement(line)?,
            "local" => {
                self.advance()?;
                match self.take("function")? {
                    true => self.local_function(line)?,
                    false => self.local_statement()?,
                }
            }
            "return" => {
                self.return_statement()?;
                return Ok(true);
            }
            "break" => {
                self.advance()?;
                self.break_statement()?;
                return Ok(true);
            }
            _ => self.expression_statement()?,
        }
        Ok(false)
    }

    /// Compiles a condition. Returns the jump taken if it is false.
    fn condition(&mut self) -> Syntax<usize> {
        self.expression()?;
        Ok(self.emit(Op::JumpIfFalse(0)))
    }

    fn if_statement(&mut self, line: u32) -> Syntax<()> {
        let mut to_end = vec![];
        loop {
            // `if` or `elseif`.
            self.advance()?;
            let otherwise = self.condition()?;
            self.expect("then")?;
            self.block()?;
            let (has_else, has_more) = (self.is_at("else"), self.is_at("elseif"));
            if has_else || has_more {
                to_end.push(self.emit(Op::Jump(0)));
            }
            self.land(otherwise);
            if has_else {
                self.advance()?;
                self.block()?;
            }
            if !has_more {
                break;
            }
        }
        self.expect_end("end", "if", line)?;
        to_end.into_iter().for_each(|jump| self.land(jump));
        Ok(())
    }

    /// Makes this loop the target of `break`.
    fn begin_loop(&mut self) {
        let height = self.function().height;
        self.function().loops.push(Loop { height, breaks: vec![] });
    }

    fn end_loop(&mut self) {
        let ended = self.function().loops.pop().map_or(vec![], |ended| ended.breaks);
        ended.into_iter().for_each(|jump| self.land(jump));
    }

    fn while_statement(&mut self, line: u32) -> Syntax<()> {
        self.advance()?;
        let start = self.here();
        let exit = self.condition()?;
        self.begin_loop();
        self.expect("do")?;
        self.block()?;
        self.emit(Op::Jump(start));
        self.expect_end("end", "while", line)?;
        self.land(exit);
        self.end_loop();
        Ok(())
    }

    fn repeat_statement(&mut self, line: u32) -> Syntax<()> {
        self.advance()?;
        let start = self.here();
        self.begin_loop();
        // The condition sees the locals of the loop.
        let (locals, height) = (self.function().locals.len(), self.function().height);
        self.statements()?;
        self.expect_end("until", "repeat", line)?;
        let again = self.condition()?;
        let above = self.function().height;
        self.close_scope(locals);
        self.truncate(height);
        let exit = self.emit(Op::Jump(0));
        self.land(again);
        self.function().height = above;
        self.truncate(height);
        self.emit(Op::Jump(start));
        self.land(exit);
        self.end_loop();
        Ok(())
    }

    fn for_statement(&mut self, line: u32) -> Syntax<()> {
        self.advance()?;
        let height = self.function().height;
        let mut names = vec![self.name()?];
        let (start, exit) = if self.take("=")? {
            self.expression()?;
            self.expect(",")?;
            self.expression()?;
            if self.take(",")? {
                self.expression()?;
            } else {
                let one = self.number(1.0);
                self.emit(Op::Constant(one));
            }
            let place = height as u16;
            let at = self.emit(Op::ForPrepare(place));
            self.function().made.lines[at] = line;
            self.begin_loop();
            let start = self.here();
            (start, self.emit(Op::ForNext { place, exit: 0 }))
        } else {
            while self.take(",")? {
                names.push(self.name()?);
            }
            if !self.is_at("in") {
                return Err(self.error("'=' or 'in' expected"));
            }
            self.advance()?;
            let given = self.expressions()?;
            self.adjust(3, given);
            self.begin_loop();
            let (start, place) = (self.here(), height as u16);
            for place in place..place + 3 {
                self.emit(Op::Local(place));
            }
            let call = self.emit(Op::Call { args: 2, is_open: false, results: 1 });
            self.function().made.lines[call] = line;
            self.want(call, names.len() as u8);
            (start, self.emit(Op::ForEach { place, exit: 0 }))
        };
        self.expect("do")?;
        let locals = self.function().locals.len();
        for (name, place) in names.into_iter().zip(height + 3..) {
            self.declare(name, place, false)?;
        }
        self.block()?;
        self.close_scope(locals);
        self.truncate(height + 3);
        self.emit(Op::Jump(start));
        self.expect_end("end", "for", line)?;
        self.land(exit);
        self.end_loop();
        self.truncate(height);
        Ok(())
    }

    fn break_statement(&mut self) -> Syntax<()> {
        let former = self.function().height;
        let Some(height) = self.function().loops.last().map(|inner| inner.height) else {
            return Err(self.error("no loop to break"));
        };
        self.truncate(height);
        let jump = self.emit(Op::Jump(0));
        let function = self.function();
        function.height = former;
        function.loops.last_mut().expect("it is there").breaks.push(jump);
        Ok(())
    }

    fn return_statement(&mut self) -> Syntax<()> {
        self.advance()?;
        let former = self.function().height;
        let (count, open) = match self.is_at_end() || self.is_at(";") {
            true => (0, None),
            false => self.expressions()?,
        };
        let last = open.map(|open| self.function().made.code[open]);
        match (count, open, last) {
            (1, Some(open), Some(Op::Call { args, is_open, .. })) => {
                self.function().made.code[open] = Op::TailCall { args, is_open };
                // Reached only if the callee is not a Lua function.
                self.emit(Op::Return { count: 0, is_open: true });
            }
            _ => {
                open.into_iter().for_each(|open| self.want(open, ALL));
                let is_open = open.is_some();
                let count = (count - usize::from(is_open)) as u8;
                self.emit(Op::Return { count, is_open });
            }
        }
        self.function().height = former;
        Ok(())
    }

    /// Pads or truncates an expression list to `wanted` values.
    fn adjust(&mut self, wanted: usize, (given, open): (usize, Option<usize>)) {
        let height = self.function().height - given + wanted;
        if let Some(open) = open {
            self.want(open, (wanted + 1).saturating_sub(given) as u8);
        }
        while self.function().height < height {
            self.emit(Op::Nil);
        }
        self.truncate(height);
    }

    fn local_statement(&mut self) -> Syntax<()> {
        let place = self.function().height;
        let mut names = vec![self.name()?];
        while self.take(",")? {
            names.push(self.name()?);
        }
        let given = match self.take("=")? {
            true => self.expressions()?,
            false => (0, None),
        };
        self.adjust(names.len(), given);
        names
            .into_iter()
            .zip(place..)
            .try_for_each(|(name, place)| self.declare(name, place, false))
    }

    fn local_function(&mut self, line: u32) -> Syntax<()> {
        let name = self.name()?;
        // The function may call itself.
        self.emit(Op::Nil);
        let place = self.function().height - 1;
        self.declare(name, place, false)?;
        let local = self.function().locals.len() - 1;
        self.body(false, line)?;
        self.emit_about(local, Op::SetLocal);
        Ok(())
    }

    fn function_statement(&mut self, line: u32) -> Syntax<()> {
        self.advance()?;
        let height = self.function().height;
        let name = self.name()?;
        let mut place = self.resolve(&name)?;
        let mut is_method = false;
        while !is_method && (self.is_at(".") || self.is_at(":")) {
            is_method = self.is_at(":");
            place = self.field_of(place)?;
        }
        self.body(is_method, line)?;
        self.store(place);
        self.truncate(height);
        Ok(())
    }

    /// Stores the top value in `place`, whose operands are below it.
    fn store(&mut self, place: Place) {
        let (op, table, operand) = match place {
            Place::Local(local) => {
                self.emit_about(local, Op::SetLocal);
                return;
            }
            Place::Upvalue(upvalue, _) => (Op::SetUpvalue(upvalue), None, 0),
            Place::Global(constant) => (Op::SetGlobal(constant), None, 0),
            Place::Field(constant, table) => (Op::StoreField(constant), table, 1),
            Place::Element(table) => (Op::Store, table, 2),
            Place::Value(_) => unreachable!("it was looked at before"),
        };
        let at = self.emit(op);
        self.call_it(at, operand, table);
    }

    fn expression_statement(&mut self) -> Syntax<()> {
        let height = self.function().height;
        let place = self.place()?;
        if let Place::Value(pushed) = &place
            && let Some(call) = pushed.open
        {
            self.want(call, 0);
            return Ok(());
        }
        let is_whole = !matches!(place, Place::Value(_));
        if is_whole && self.take("=")? {
            let given = self.expressions()?;
            self.adjust(1, given);
            self.store(place);
            return Ok(());
        }
        if !is_whole {
            return Err(self.error("syntax error"));
        }
        if !self.is_at(",") {
            return Err(self.error("'=' expected"));
        }
        let mut places = vec![self.settle(place)];
        while self.take(",")? {
            let place = self.place()?;
            if matches!(place, Place::Value(_)) {
                return Err(self.error("syntax error"));
            }
            places.push(self.settle(place));
        }
        self.expect("=")?;
        let given = self.expressions()?;
        self.adjust(places.len(), given);
        for (place, below) in places.into_iter().rev() {
            match place {
                Place::Field(..) | Place::Element(_) => drop(self.emit(Op::StoreAt(below as u16))),
                place => self.store(place),
            }
        }
        self.truncate(height);
        Ok(())
    }

    /// Keeps an assignment target's table and key on the stack until its value is known. Also
    /// returns their stack index.
    fn settle(&mut self, place: Place) -> (Place, usize) {
        if let Place::Field(constant, _) = place {
            self.emit(Op::Constant(constant));
        }
        let below = self.function().height.saturating_sub(2);
        (place, below)
    }
}
