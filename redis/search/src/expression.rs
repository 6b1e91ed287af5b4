//! The expressions of `APPLY` and `FILTER`.

use std::cmp::Ordering;

use bytes::Bytes;
use jiff::{SignedDuration, civil::DateTime, fmt::strtime};

use crate::{
    Error,
    arguments::number,
    cell::Cell,
    document::point,
    error::{check, shown},
    limits::{DEPTH_MAX, PROPERTIES_MAX},
    plan::metres,
    query::Parameters,
    text::{folded, take_word, upper_case},
};

/// The longest text that a function makes.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The operators, from the weakest.
const OPERATORS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"], &["^"]];

/// Each function, with its least and its greatest number of arguments.
#[rustfmt::skip]
const FUNCTIONS: [(&str, usize, usize); 31] = [
    ("abs", 1, 1), ("case", 3, 3), ("ceil", 1, 1), ("contains", 2, 2), ("day", 1, 1), ("exists", 1, 1), ("exp", 1, 1),
    ("floor", 1, 1), ("format", 1, PROPERTIES_MAX), ("geodistance", 2, 4), ("hour", 1, 1), ("log", 1, 1), ("log2", 1, 1),
    ("lower", 1, 1), ("minute", 1, 1), ("split", 1, 3), ("sqrt", 1, 1), ("startswith", 2, 2), ("strlen", 1, 1), ("substr", 3, 3),
    ("to_number", 1, 1), ("to_str", 1, 1), ("upper", 1, 1), ("dayofmonth", 1, 1), ("dayofweek", 1, 1), ("dayofyear", 1, 1),
    ("month", 1, 1), ("monthofyear", 1, 1), ("parsetime", 2, 2), ("timefmt", 1, 2), ("year", 1, 1),
];

#[derive(Clone, Debug)]
pub(crate) enum Expression {
    Literal(Cell),
    Property(Bytes),
    /// A function, or `!`.
    Call(&'static str, Vec<Expression>),
    /// Operators of one strength, each with its right operand.
    Chain(Box<Expression>, Vec<(&'static str, Expression)>),
}

struct Parser<'a> {
    text: &'a [u8],
    rest: &'a [u8],
    parameters: &'a Parameters,
    depth: usize,
    operands: usize,
}

impl Parser<'_> {
    fn error(&self) -> Error {
        Error::Syntax(self.text.len() - self.rest.len(), shown(self.rest))
    }

    fn takes(&mut self, sign: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.starts_with(sign.as_bytes()) && self.rest.split_off(..sign.len()).is_some()
    }

    fn chain(&mut self, strength: usize) -> Result<Expression, Error> {
        let Some(signs) = OPERATORS.get(strength) else {
            (self.depth, self.operands) = (self.depth + 1, self.operands + 1);
            check("The nesting of an expression", self.depth, DEPTH_MAX / 4)?;
            check("The number of operands in an expression", self.operands, PROPERTIES_MAX)?;
            return self.operand().inspect(|_| self.depth -= 1);
        };
        let (first, mut rest) = (self.chain(strength + 1)?, vec![]);
        while let Some(sign) = signs.iter().find(|it| self.takes(it)) {
            rest.push((*sign, self.chain(strength + 1)?));
        }
        Ok(if rest.is_empty() { first } else { Expression::Chain(first.into(), rest) })
    }

    fn operand(&mut self) -> Result<Expression, Error> {
        if self.takes("(") {
            return self
                .chain(0)
                .and_then(|inner| self.takes(")").then_some(inner).ok_or_else(|| self.error()));
        } else if self.takes("!") {
            return Ok(Expression::Call("!", vec![self.chain(OPERATORS.len())?]));
        } else if self.takes("-") {
            let zero = Expression::Literal(Cell::Number(0.0));
            return Ok(Expression::Chain(zero.into(), vec![("-", self.chain(OPERATORS.len())?)]));
        } else if self.takes("@") {
            return Ok(Expression::Property(take_word(&mut self.rest).into()));
        } else if self.takes("$") {
            let name = take_word(&mut self.rest);
            let value =
                self.parameters.get(&name[..]).ok_or_else(|| Error::Parameter(shown(&name)))?;
            return Ok(Expression::Literal(Cell::Text(value.clone())));
        } else if let Some(quote) = ["\"", "'"].into_iter().find(|it| self.takes(it)) {
            let mut text = take_word(&mut self.rest);
            while let Some(sign) = Some(*self.rest.split_off_first().ok_or_else(|| self.error())?)
                .filter(|it| [*it] != quote.as_bytes())
            {
                text.push(sign);
                text.extend(take_word(&mut self.rest));
            }
            return Ok(Expression::Literal(Cell::Text(text.into())));
        }
        let is_in_token = |(at, byte): &(usize, &u8)| {
            let is_exponent = b"+-".contains(byte)
                && self.rest[0].is_ascii_digit()
                && b"eE".contains(&self.rest[at - 1]);
            byte.is_ascii_alphanumeric() || b"._".contains(byte) || is_exponent
        };
        let len = self.rest.iter().enumerate().take_while(is_in_token).count();
        let token = self.rest.split_off(..len).unwrap_or_default().to_ascii_lowercase();
        if token.is_empty() || !self.takes("(") {
            let literal =
                number(&token).map(Cell::Number).or((token == b"null").then_some(Cell::Null));
            return literal.map(Expression::Literal).ok_or_else(|| self.error());
        }
        let known = FUNCTIONS.iter().find(|it| it.0.as_bytes() == token);
        let &(name, least, most) =
            known.ok_or_else(|| Error::Unsupported(format!("the function `{}`", shown(&token))))?;
        let mut args = vec![self.chain(0)?];
        while self.takes(",") {
            args.push(self.chain(0)?);
        }
        let is_valid = (least..=most).contains(&args.len()) && self.takes(")");
        is_valid.then_some(Expression::Call(name, args)).ok_or_else(|| self.error())
    }
}

impl Expression {
    pub(crate) fn parse(text: &[u8], parameters: &Parameters) -> Result<Expression, Error> {
        let mut parser = Parser { text, rest: text, parameters, depth: 0, operands: 0 };
        let expression = parser.chain(0)?;
        if parser.rest.trim_ascii().is_empty() { Ok(expression) } else { Err(parser.error()) }
    }

    /// The properties that it reads.
    pub(crate) fn properties(&self) -> Vec<&Bytes> {
        match self {
            Expression::Literal(_) => vec![],
            Expression::Property(name) => vec![name],
            Expression::Call(_, args) => args.iter().flat_map(Expression::properties).collect(),
            Expression::Chain(first, rest) => [&**first]
                .into_iter()
                .chain(rest.iter().map(|it| &it.1))
                .flat_map(Expression::properties)
                .collect(),
        }
    }

    pub(crate) fn evaluate(
        &self,
        property: &dyn Fn(&Bytes) -> Option<Cell>,
    ) -> Result<Cell, Error> {
        match self {
            Expression::Literal(cell) => Ok(cell.clone()),
            Expression::Property(name) => Ok(property(name).unwrap_or_default()),
            Expression::Call("case", args) => {
                args[if args[0].evaluate(property)?.is_true() { 1 } else { 2 }].evaluate(property)
            }
            Expression::Call(name, args) => call(
                name,
                &args.iter().map(|it| it.evaluate(property)).collect::<Result<Vec<_>, _>>()?,
            ),
            Expression::Chain(first, rest) => {
                rest.iter().try_fold(first.evaluate(property)?, |left, (sign, right)| match *sign {
                    "||" => {
                        Ok(Cell::of_truth(left.is_true() || right.evaluate(property)?.is_true()))
                    }
                    "&&" => {
                        Ok(Cell::of_truth(left.is_true() && right.evaluate(property)?.is_true()))
                    }
                    _ => operate(sign, &left, &right.evaluate(property)?),
                })
            }
        }
    }
}

fn operate(sign: &str, left: &Cell, right: &Cell) -> Result<Cell, Error> {
    let order = || match (left, right) {
        (Cell::Null, Cell::Null) => Some(Ordering::Equal),
        (Cell::Null, _) | (_, Cell::Null) => None,
        (Cell::Number(_), _) | (_, Cell::Number(_)) => left.number()?.partial_cmp(&right.number()?),
        _ => Some(left.cmp(right)),
    };
    let holds = |test: fn(Ordering) -> bool| Cell::of_truth(order().is_some_and(test));
    let numbers =
        |operate: fn(f64, f64) -> f64| Ok(Cell::Number(operate(left.operand()?, right.operand()?)));
    match sign {
        "==" => Ok(holds(Ordering::is_eq)),
        "!=" => Ok(Cell::of_truth(order() != Some(Ordering::Equal))),
        "<=" => Ok(holds(Ordering::is_le)),
        ">=" => Ok(holds(Ordering::is_ge)),
        "<" => Ok(holds(Ordering::is_lt)),
        ">" => Ok(holds(Ordering::is_gt)),
        "+" => numbers(|a, b| a + b),
        "-" => numbers(|a, b| a - b),
        "*" => numbers(|a, b| a * b),
        "/" => numbers(|a, b| a / b),
        "%" => numbers(libm::fmod),
        _ => numbers(libm::pow),
    }
}

fn call(name: &str, args: &[Cell]) -> Result<Cell, Error> {
    let numeric = |function: &dyn Fn(f64) -> f64| Ok(Cell::Number(function(args[0].operand()?)));
    let rounded = |unit: f64| numeric(&|it| (it / unit).floor() * unit);
    let (text, other) = (args[0].text(), args.get(1).map(Cell::text).unwrap_or_default());
    match name {
        "!" => Ok(Cell::of_truth(!args[0].is_true())),
        "exists" => Ok(Cell::of_truth(args[0] != Cell::Null)),
        "abs" => numeric(&f64::abs),
        "ceil" => numeric(&f64::ceil),
        "floor" => numeric(&f64::floor),
        "sqrt" => numeric(&f64::sqrt),
        "exp" => numeric(&libm::exp),
        "log" => numeric(&libm::log),
        "log2" => numeric(&libm::log2),
        "to_number" => numeric(&|it| it),
        "minute" => rounded(60.0),
        "hour" => rounded(3600.0),
        "day" => rounded(86_400.0),
        _ if args[0] == Cell::Null => Ok(Cell::Null),
        "year" | "month" | "monthofyear" | "dayofmonth" | "dayofweek" | "dayofyear" | "timefmt"
        | "parsetime" => Ok(calendar(name, args).unwrap_or_default()),
        "to_str" => Ok(Cell::Text(text)),
        "lower" => Ok(Cell::Text(folded(&text).into())),
        "upper" => Ok(Cell::Text(upper_case(&text).into())),
        "strlen" => Ok(Cell::Number(text.len() as f64)),
        "startswith" => Ok(Cell::of_truth(text.starts_with(&other))),
        "contains" => Ok(Cell::Number(
            String::from_utf8_lossy(&text).matches(&*String::from_utf8_lossy(&other)).count()
                as f64,
        )),
        "substr" => {
            let (len, from, count) = (text.len() as f64, args[1].operand()?, args[2].operand()?);
            let from = (if from < 0.0 { from + len } else { from }).min(len) as usize;
            let to =
                (if count < 0.0 { len + count } else { from as f64 + count }).min(len) as usize;
            Ok(Cell::Text(text.slice(from..to.max(from))))
        }
        "split" => {
            let [separators, stripped] = [(1, ","), (2, " ")]
                .map(|(at, usual)| args.get(at).map_or(usual.into(), Cell::text));
            let stripped = Vec::from_iter(stripped.iter().copied().map(char::from));
            let parts = text.split(|it| separators.contains(it)).map(String::from_utf8_lossy);
            let parts = parts.map(|it| Cell::of_text(it.trim_matches(&stripped[..]).as_bytes()));
            Ok(Cell::List(parts.filter(Cell::is_true).take(PROPERTIES_MAX).collect()))
        }
        "format" => {
            let (mut made, mut values, mut rest) = (vec![], args[1..].iter(), text.iter());
            while let Some(byte) = rest.next() {
                match (*byte == b'%').then(|| rest.next()) {
                    None | Some(Some(b'%')) => made.push(*byte),
                    Some(Some(b's')) => made.extend(
                        values
                            .next()
                            .ok_or(Error::Expected("format".into(), "more arguments"))?
                            .text(),
                    ),
                    Some(_) => return Err(Error::Expected("format".into(), "%s or %%")),
                }
                check("The length of a formatted text", made.len(), TEXT_BYTES_MAX)?;
            }
            Ok(Cell::Text(made.into()))
        }
        _ => {
            let texts = Vec::from_iter(args.iter().map(Cell::text)).join(&b',');
            let second = texts.iter().enumerate().filter(|it| *it.1 == b',').nth(1).map(|it| it.0);
            let distance =
                second.and_then(|at| Some(metres(point(&texts[..at])?, point(&texts[at + 1..])?)));
            Ok(Cell::Number(distance.map_or(f64::NAN, |it| (it * 100.0).round() / 100.0)))
        }
    }
}

/// The functions of Unix times, in UTC.
fn calendar(name: &str, args: &[Cell]) -> Option<Cell> {
    let format = args.get(1).map_or("%FT%TZ".into(), Cell::text);
    let origin = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0);
    let seconds = |time: DateTime| Cell::Number(time.duration_since(origin).as_secs() as f64);
    if name == "parsetime" {
        let parts = strtime::parse(&format, args[0].text()).ok()?;
        return parts.to_datetime().ok().map(seconds);
    }
    let time = origin.checked_add(SignedDuration::from_secs(args[0].number()? as i64)).ok()?;
    Some(Cell::Number(match name {
        "year" => time.year().into(),
        "month" => return Some(seconds(time.first_of_month().start_of_day())),
        "monthofyear" => (time.month() - 1).into(),
        "dayofmonth" => time.day().into(),
        "dayofweek" => time.weekday().to_sunday_zero_offset().into(),
        "dayofyear" => (time.day_of_year() - 1).into(),
        _ => {
            return strtime::format(format.get(..format.len().min(PROPERTIES_MAX))?, time)
                .ok()
                .map(|it| Cell::Text(it.into()));
        }
    }))
}
