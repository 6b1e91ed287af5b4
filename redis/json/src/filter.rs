//! The conditions of paths, such as `[?(@.price < 10 && @.name =~ "^a")]`.

use std::cmp::Ordering::{self, Equal, Greater, Less};

use crate::{
    DEPTH_MAX, Error, Node, Type, compact,
    path::{Parser, Step, Walk},
    pattern::{self, Pattern},
    put_string,
};

/// The number of regular expressions in one path.
const PATTERNS_MAX: usize = 64;

const COMPARISONS: [(&str, &[Ordering]); 5] = [
    ("==", &[Equal]),
    ("<=", &[Less, Equal]),
    (">=", &[Greater, Equal]),
    ("<", &[Less]),
    (">", &[Greater]),
];

#[derive(Clone, Debug)]
pub(crate) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Exists(Operand),
    Compare(Operand, &'static [Ordering], Operand),
    /// The expression is compiled in advance, unless the document has it.
    Matches(Operand, Operand, Option<Pattern>),
}

#[derive(Clone, Debug)]
pub(crate) enum Operand {
    /// A compact text.
    Literal(Vec<u8>),
    Relative(Vec<Step>),
    Absolute(Vec<Step>),
}

impl Operand {
    /// The number of its values, and the last of them.
    fn values<'a>(
        &'a self,
        node: Node<'a>,
        walk: &Walk<'a>,
    ) -> Result<(usize, Option<Node<'a>>), Error> {
        let (steps, from) = match self {
            Operand::Literal(text) => {
                return walk.spend(text.len()).map(|()| (1, Some(Node::of(text))));
            }
            Operand::Relative(steps) => (steps, node),
            Operand::Absolute(steps) => (steps, walk.root),
        };
        let mut found = (0, None);
        walk.visit(steps, from, &mut |node| {
            found = (found.0 + 1, Some(node));
            Ok(())
        })?;
        Ok(found)
    }

    /// Its value, if it has exactly one.
    fn value<'a>(&'a self, node: Node<'a>, walk: &Walk<'a>) -> Result<Option<Node<'a>>, Error> {
        let (count, last) = self.values(node, walk)?;
        let only = last.filter(|_| count == 1);
        walk.spend(only.map_or(0, Node::bytes)).map(|()| only)
    }
}

impl Filter {
    pub(crate) fn holds<'a>(&'a self, node: Node<'a>, walk: &Walk<'a>) -> Result<bool, Error> {
        walk.spend(64)?;
        let both = |one: &'a Operand, other: &'a Operand| {
            Ok(one.value(node, walk)?.zip(other.value(node, walk)?))
        };
        let finds = |all: &'a [Filter], wanted: bool| {
            all.iter().try_fold(false, |found, it| Ok(found || it.holds(node, walk)? == wanted))
        };
        Ok(match self {
            Filter::Any(all) => finds(all, true)?,
            Filter::All(all) => !finds(all, false)?,
            Filter::Not(filter) => !filter.holds(node, walk)?,
            Filter::Exists(operand) => operand.values(node, walk)?.0 > 0,
            Filter::Compare(one, wanted, other) => both(one, other)?.is_some_and(|(one, other)| {
                let order = one.compare(other).or_else(|| one.is_same(other).then_some(Equal));
                order.is_some_and(|order| wanted.contains(&order))
            }),
            Filter::Matches(one, other, compiled) => {
                let Some((text, pattern)) = both(one, other)? else { return Ok(false) };
                let compiling = if compiled.is_some() { 0 } else { pattern::BYTES_MAX / 16 };
                walk.spend(compiling + 8 * text.bytes().saturating_mul(pattern.bytes()))?;
                let own = compiled.is_none().then(|| Pattern::new(pattern)).flatten();
                let pattern = compiled.as_ref().or(own.as_ref());
                text.kind() == Type::String && pattern.is_some_and(|it| it.is_in(text))
            }
        })
    }
}

impl Parser<'_> {
    pub(crate) fn filter(&mut self) -> Result<Filter, Error> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        let mut any = vec![];
        while any.is_empty() || self.takes("||") {
            let mut all = vec![self.condition()?];
            while self.takes("&&") {
                all.push(self.condition()?);
            }
            any.push(Filter::All(all));
        }
        self.depth -= 1;
        Ok(Filter::Any(any))
    }

    fn condition(&mut self) -> Result<Filter, Error> {
        let is_negated = self.takes("!");
        let filter = match self.takes("(") {
            true => self.filter().and_then(|filter| self.expect(")").map(|()| filter))?,
            false => self.comparison()?,
        };
        Ok(if is_negated { Filter::Not(filter.into()) } else { filter })
    }

    fn comparison(&mut self) -> Result<Filter, Error> {
        let one = self.operand()?;
        if self.takes("=~") {
            self.patterns += 1;
            let other = self.operand()?;
            let compiled = match &other {
                _ if self.patterns > PATTERNS_MAX => return Err(Error::TooManySteps),
                Operand::Literal(text) => {
                    Some(Pattern::new(Node::of(text)).ok_or_else(|| self.error())?)
                }
                _ => None,
            };
            return Ok(Filter::Matches(one, other, compiled));
        }
        if self.takes("!=") {
            return Ok(Filter::Not(Filter::Compare(one, &[Equal], self.operand()?).into()));
        }
        Ok(match COMPARISONS.iter().find(|(sign, _)| self.takes(sign)) {
            Some((_, wanted)) => Filter::Compare(one, wanted, self.operand()?),
            None => Filter::Exists(one),
        })
    }

    fn operand(&mut self) -> Result<Operand, Error> {
        if self.takes("@") {
            return self.steps().map(Operand::Relative);
        }
        if self.takes("$") {
            return self.steps().map(Operand::Absolute);
        }
        let mut text = vec![];
        match self.quoted()? {
            Some(string) => put_string(&mut text, &string),
            None => {
                let word = self.take_while(|it| it.is_ascii_alphanumeric() || b"+-.".contains(&it));
                text = compact(word).map_err(|_| self.error())?;
            }
        }
        Ok(Operand::Literal(text))
    }
}
