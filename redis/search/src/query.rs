//! The syntax of queries. It does not depend on a schema.
//!
//! In dialect 1, `|` binds tighter than a space, except between plain words. `@field:` takes such words and alternatives,
//! and `-` reaches to the next `-` or the end of its parentheses. Later dialects have the usual precedence, and parameters.

use std::{collections::BTreeMap, ops::RangeInclusive};

use bytes::Bytes;

use crate::{
    Error,
    arguments::{count, number},
    error::{check, shown},
    limits::{CLAUSES_MAX, DEPTH_MAX, PATTERN_BYTES_MAX, SCANS_MAX},
    text::{Pattern, is_in_word, take_word, words},
};

pub(crate) type Parameters = BTreeMap<Bytes, Bytes>;

/// The units of a radius, in metres.
pub(crate) const UNITS: [(&str, f64); 4] =
    [("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];

/// Settings of a part of a query, as in `(a b)=>{$slop: 1}`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Attributes {
    pub(crate) weight: Option<f64>,
    pub(crate) slop: Option<usize>,
    pub(crate) is_in_order: Option<bool>,
    pub(crate) is_phonetic: Option<bool>,
}

/// A vector, the field to compare it with, and the name of the distance in the results.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    pub(crate) field: Bytes,
    pub(crate) blob: Bytes,
    pub(crate) name: Option<Bytes>,
}

#[derive(Clone, Debug)]
pub(crate) enum Query {
    Everything,
    All(Vec<Query>),
    Any(Vec<Query>),
    Not(Box<Query>),
    /// It matches everything, and only adds to the score.
    Optional(Box<Query>),
    With(Attributes, Box<Query>),
    /// Its words are searched only in these text fields.
    In(Vec<Bytes>, Box<Query>),
    Word(Pattern),
    Phrase(Vec<Vec<u8>>),
    Tags(Bytes, Vec<Pattern>),
    Range(Bytes, RangeInclusive<f64>),
    /// A latitude, a longitude and a radius in metres.
    Circle(Bytes, [f64; 3]),
    Near(Probe, f64),
    Missing(Bytes),
}

/// A query, and how many of its matches are wanted that are nearest to a vector.
pub(crate) type Parsed = (Query, Option<(usize, Probe)>);

/// Parses a bound of a range, which excludes its number behind a `(`.
pub(crate) fn bound(text: &[u8], is_upper: bool) -> Option<f64> {
    let inwards = if is_upper { f64::next_down } else { f64::next_up };
    text.strip_prefix(b"(").map_or_else(|| number(text), |rest| number(rest).map(inwards))
}

pub(crate) fn circle(
    field: Bytes,
    [longitude, latitude, radius, unit]: [&[u8]; 4],
) -> Option<Query> {
    let (_, metres) = UNITS.iter().find(|it| unit.eq_ignore_ascii_case(it.0.as_bytes()))?;
    let (latitude, longitude, radius) = (number(latitude)?, number(longitude)?, number(radius)?);
    let is_valid = latitude.abs() <= 90.0 && longitude.abs() <= 180.0 && radius >= 0.0;
    is_valid.then(|| Query::Circle(field, [latitude, longitude, radius * metres]))
}

pub(crate) fn parse(text: &[u8], dialect: usize, parameters: &Parameters) -> Result<Parsed, Error> {
    let is_old = dialect == 1;
    let mut parser =
        Parser { text, rest: text, is_old, parameters, depth: 0, clauses: 0, scans: 0, copied: 0 };
    let query = if parser.peek().is_none() { Query::Any(vec![]) } else { parser.expression()? };
    let nearest = (!is_old && parser.takes("=>")).then(|| parser.nearest()).transpose()?;
    if parser.peek().is_some() { Err(parser.error()) } else { Ok((query, nearest)) }
}

struct Parser<'a> {
    text: &'a [u8],
    rest: &'a [u8],
    is_old: bool,
    parameters: &'a Parameters,
    depth: usize,
    clauses: usize,
    scans: usize,
    /// The bytes of the parameters so far. A short query may name a long one many times.
    copied: usize,
}

fn joined(mut parts: Vec<Query>, join: fn(Vec<Query>) -> Query) -> Query {
    if parts.len() == 1 { parts.remove(0) } else { join(parts) }
}

impl<'a> Parser<'a> {
    fn error(&self) -> Error {
        let near = self.rest.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        Error::Syntax(self.text.len() - self.rest.len(), shown(near))
    }

    /// The next byte that means something. As in Redis, other signs count as spaces.
    fn peek(&mut self) -> Option<u8> {
        while let [byte, rest @ ..] = self.rest {
            let begins_number = *byte == b'.' && rest.first().is_some_and(u8::is_ascii_digit);
            let is_operator =
                *byte == b'=' && rest.starts_with(b">") || *byte == b'\'' && !self.is_old;
            if is_in_word(*byte)
                || begins_number
                || is_operator
                || b"()[]{}|-~@$%*\":;\\".contains(byte)
            {
                return Some(*byte);
            }
            self.rest = rest;
        }
        None
    }

    /// Skips spaces, and then the word if it is next.
    fn takes(&mut self, word: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.takes_next(word)
    }

    fn takes_next(&mut self, word: &str) -> bool {
        let is_next =
            self.rest.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()));
        is_next && self.rest.split_off(..word.len()).is_some()
    }

    fn expect(&mut self, word: &str) -> Result<(), Error> {
        self.takes(word).then_some(()).ok_or_else(|| self.error())
    }

    fn name(&mut self) -> Result<Bytes, Error> {
        Some(take_word(&mut self.rest))
            .filter(|it| !it.is_empty())
            .map(Bytes::from)
            .ok_or_else(|| self.error())
    }

    /// The value of the parameter that is next, if one is. Callers take it as it is (INDEX-2).
    fn parameter(&mut self) -> Result<Option<&'a Bytes>, Error> {
        if self.is_old || !self.takes("$") {
            return Ok(None);
        }
        let name = self.name()?;
        let value = self.parameters.get(&name).ok_or_else(|| Error::Parameter(shown(&name)))?;
        self.copied += value.len();
        check("The size of the parameters in a query", self.copied, crate::limits::RESULT_BYTES_MAX)
            .map(|()| Some(value))
    }

    /// A parameter, or all up to a space or a closing sign.
    fn value(&mut self) -> Result<&'a [u8], Error> {
        self.takes(",");
        if let Some(value) = self.parameter()? {
            return Ok(value);
        }
        self.rest = self.rest.trim_ascii_start();
        let len = self
            .rest
            .iter()
            .take_while(|it| !it.is_ascii_whitespace() && !b"]});,|".contains(it))
            .count();
        self.rest.split_off(..len).filter(|it| !it.is_empty()).ok_or_else(|| self.error())
    }

    fn parsed<T>(&mut self, parse: impl Fn(&[u8]) -> Option<T>) -> Result<T, Error> {
        let before = self.rest.trim_ascii_start();
        parse(self.value()?).ok_or_else(|| Parser { rest: before, ..*self }.error())
    }

    fn nested(&mut self, parse: fn(&mut Self) -> Result<Query, Error>) -> Result<Query, Error> {
        self.depth += 1;
        check("The nesting of a query", self.depth, DEPTH_MAX)?;
        parse(self).inspect(|_| self.depth -= 1)
    }

    fn count_clause(&mut self, is_scan: bool) -> Result<(), Error> {
        (self.clauses, self.scans) = (self.clauses + 1, self.scans + usize::from(is_scan));
        check("The number of clauses in a query", self.clauses, CLAUSES_MAX)?;
        check("The number of patterns and vectors in a query", self.scans, SCANS_MAX)
    }

    fn counted(&mut self, pattern: Pattern) -> Result<Pattern, Error> {
        let scanned = if let Pattern::Wildcard(text) | Pattern::Fuzzy(text, _) = &pattern {
            text.len()
        } else {
            0
        };
        check("The length of a pattern", scanned, PATTERN_BYTES_MAX)?;
        self.count_clause(scanned > 0 || matches!(pattern, Pattern::Prefix(_))).map(|()| pattern)
    }

    fn alternatives(
        &mut self,
        parse: fn(&mut Self) -> Result<Query, Error>,
    ) -> Result<Query, Error> {
        let mut parts = vec![parse(self)?];
        while self.peek().is_some() && self.takes("|") {
            parts.push(parse(self)?);
        }
        Ok(joined(parts, Query::Any))
    }

    fn sequence(
        &mut self,
        ends: &[u8],
        parse: fn(&mut Self) -> Result<Query, Error>,
    ) -> Result<Query, Error> {
        let mut parts = vec![parse(self)?];
        while self.peek().is_some_and(|it| !ends.contains(&it)) {
            parts.push(parse(self)?);
        }
        Ok(joined(parts, Query::All))
    }

    fn expression(&mut self) -> Result<Query, Error> {
        match self.is_old {
            true => self.sequence(b")|=", |it| it.alternatives(Self::words)),
            false => self.alternatives(|it| it.sequence(b")|=", Self::clause)),
        }
    }

    /// A clause, or several plain words.
    fn words(&mut self) -> Result<Query, Error> {
        let is_plain = |query: &Query| matches!(query, Query::Word(Pattern::Word(_)));
        let (is_bare, mut parts) = (self.peek() != Some(b'('), vec![self.clause()?]);
        while is_bare && is_plain(&parts[0]) && self.peek().is_some_and(is_in_word) {
            let (before, next) = (self.rest, self.clause()?);
            if !is_plain(&next) {
                self.rest = before;
                break;
            }
            parts.push(next);
        }
        Ok(joined(parts, Query::All))
    }

    /// What `-` and `~` apply to.
    fn operand(&mut self) -> Result<Query, Error> {
        self.nested(match self.is_old {
            true => |it| it.sequence(b")|=-~", |it| it.alternatives(Self::words)),
            false => Self::clause,
        })
    }

    fn clause(&mut self) -> Result<Query, Error> {
        self.count_clause(false)?;
        self.peek();
        let mut query = match self.rest.first_chunk().copied() {
            Some([b'-', next]) if next.is_ascii_digit() => self.word()?,
            _ if self.takes("-") => Query::Not(self.operand()?.into()),
            _ if self.takes("~") => Query::Optional(self.operand()?.into()),
            _ if self.takes("@") => self.field()?,
            _ if self.takes("(") => {
                self.nested(Self::expression).and_then(|it| self.expect(")").map(|()| it))?
            }
            _ if !self.is_old && self.takes("ismissing(") => {
                let field = self.expect("@").and_then(|()| self.name())?;
                self.expect(")").map(|()| Query::Missing(field))?
            }
            _ => self.word()?,
        };
        let before = self.rest;
        if !self.takes("=>") || !self.takes("{") {
            self.rest = before;
            return Ok(query);
        }
        let probe = if let Query::Near(probe, _) = &mut query { Some(probe) } else { None };
        Ok(Query::With(self.attributes(probe)?, query.into()))
    }

    /// The text between two quotes, if one is next. It keeps its backslashes.
    fn quoted(&mut self) -> Result<Option<&'a [u8]>, Error> {
        let [quote @ (b'"' | b'\''), rest @ ..] = self.rest else { return Ok(None) };
        let mut len = 0;
        while rest.get(len).ok_or_else(|| self.error())? != quote {
            len += 1 + usize::from(rest[len] == b'\\');
        }
        self.rest = &rest[len + 1..];
        Ok(Some(&rest[..len]))
    }

    /// A pattern such as `w'a?c*'`, if one is next.
    fn wildcard(&mut self) -> Result<Option<Pattern>, Error> {
        if self.is_old || !self.rest.starts_with(b"w'") || !self.takes("w") {
            return Ok(None);
        }
        let text = self.quoted()?.unwrap_or_default();
        let parameter = text.strip_prefix(b"$").and_then(|name| self.parameters.get(name));
        Ok(Some(Pattern::Wildcard(parameter.map_or(text, |it| it).to_vec())))
    }

    fn word(&mut self) -> Result<Query, Error> {
        if let Some(pattern) = self.wildcard()? {
            return self.counted(pattern).map(Query::Word);
        }
        if let Some(text) = self.quoted()? {
            let phrase = Vec::from_iter(words(text).take(CLAUSES_MAX + 1));
            self.clauses += phrase.len();
            return self.count_clause(false).map(|()| Query::Phrase(phrase));
        }
        let errors = (0..3).take_while(|_| self.takes_next("%")).count();
        let is_open_before = self.takes_next("*");
        if is_open_before
            && !self.rest.first().is_some_and(|it| is_in_word(*it) || b"\\$".contains(it))
        {
            return Ok(Query::Everything);
        }
        let digits =
            self.rest.iter().take_while(|it| it.is_ascii_digit() || b"-.".contains(it)).count();
        let is_number = number(&self.rest[..digits]).is_some()
            && !self.rest.get(digits).is_some_and(|it| is_in_word(*it) || *it == b'\\');
        let text = match self.parameter()? {
            Some(value) => value.to_vec(),
            None if is_number => self.rest.split_off(..digits).unwrap_or_default().to_vec(),
            None => {
                _ = self.takes_next("-") || self.takes_next(".");
                self.name()?.into()
            }
        };
        let pattern = match errors {
            0 => Pattern::affix(text, is_open_before, self.takes_next("*")),
            _ => self.expect(&"%".repeat(errors)).map(|()| Pattern::Fuzzy(text, errors))?,
        };
        // A plain word was counted as a clause.
        self.clauses -= 1;
        self.counted(pattern).map(Query::Word)
    }

    fn field(&mut self) -> Result<Query, Error> {
        let (field, infinity) = (self.name()?, f64::INFINITY);
        if let Some(sign) =
            ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|it| !self.is_old && self.takes(it))
        {
            let value = self.parsed(number)?;
            let range = match sign {
                ">=" => value..=infinity,
                "<=" => -infinity..=value,
                ">" => value.next_up()..=infinity,
                "<" => -infinity..=value.next_down(),
                _ => value..=value,
            };
            let range = Query::Range(field, range);
            return Ok(if sign == "!=" { Query::Not(range.into()) } else { range });
        }
        let mut fields = vec![field.clone()];
        while self.takes_next("|") {
            fields.push(self.name()?);
            self.count_clause(false)?;
        }
        self.expect(":")?;
        if fields.len() == 1 && self.takes("{") {
            let mut tags = vec![self.tag()?];
            while self.takes("|") {
                tags.push(self.tag()?);
            }
            return self.expect("}").map(|()| Query::Tags(field, tags));
        }
        if fields.len() == 1 && self.takes("[") {
            return self.bracket(field).and_then(|query| self.expect("]").map(|()| query));
        }
        let inner = self.nested(if self.is_old {
            |it| it.alternatives(Self::words)
        } else {
            Self::clause
        })?;
        Ok(Query::In(fields, inner.into()))
    }

    fn tag(&mut self) -> Result<Pattern, Error> {
        self.rest = self.rest.trim_ascii_start();
        if let Some(pattern) = self.wildcard()? {
            return self.counted(pattern);
        }
        let is_open_before = self.takes_next("*");
        let text = match (self.parameter()?, self.quoted()?) {
            (Some(value), None) => value.to_vec(),
            (None, Some(quoted)) => unescaped(quoted),
            (Some(_), Some(_)) => return Err(self.error()),
            (None, None) => {
                // Spaces at the end count only if they are escaped.
                let (mut at, mut len) = (0, 0);
                while let Some(byte) = self.rest.get(at).filter(|it| !b"|}*".contains(it)) {
                    at = self.rest.len().min(at + 1 + usize::from(*byte == b'\\'));
                    len = if byte.is_ascii_whitespace() { len } else { at };
                }
                unescaped(
                    self.rest
                        .split_off(..len)
                        .filter(|it| !it.is_empty())
                        .ok_or_else(|| self.error())?,
                )
            }
        };
        let pattern = Pattern::affix(text, is_open_before, self.takes_next("*"));
        self.counted(pattern)
    }

    fn probe(&mut self, field: Bytes) -> Result<Probe, Error> {
        self.count_clause(true)?;
        let blob = self.parameter()?.ok_or_else(|| self.error())?.clone();
        Ok(Probe { field, blob, name: None })
    }

    fn bracket(&mut self, field: Bytes) -> Result<Query, Error> {
        if self.takes("VECTOR_RANGE") {
            let radius = self.parsed(|it| number(it).filter(|radius| *radius >= 0.0))?;
            return Ok(Query::Near(self.probe(field)?, radius));
        }
        if ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"].into_iter().any(|it| self.takes(it)) {
            return Err(Error::Unsupported("queries on GEOSHAPE fields".into()));
        }
        let (before, mut values) = (self.rest, vec![]);
        while values.len() < 4 && !self.rest.trim_ascii_start().starts_with(b"]") {
            let is_open = if self.takes("(") { &b"("[..] } else { b"" };
            let sign =
                if self.rest.starts_with(b"-$") && self.takes("-") { &b"-"[..] } else { b"" };
            let value = self.value()?;
            // A parameter cannot bring a parenthesis.
            values.push(if value.starts_with(b"(") {
                vec![]
            } else {
                [is_open, sign, value].concat()
            });
        }
        let range = |from: &[u8], to: &[u8]| {
            Some(Query::Range(field.clone(), bound(from, false)?..=bound(to, true)?))
        };
        let query = match &values[..] {
            [only] if !self.is_old => range(only, only),
            [from, to] => range(from, to),
            [longitude, latitude, radius, unit] => {
                circle(field, [longitude, latitude, radius, unit])
            }
            _ => None,
        };
        query.ok_or_else(|| Parser { rest: before, ..*self }.error())
    }

    /// Parses what follows `=>{`.
    fn attributes(&mut self, mut probe: Option<&mut Probe>) -> Result<Attributes, Error> {
        let mut attributes = Attributes::default();
        let truth = |it: &[u8]| String::from_utf8_lossy(it).to_lowercase().parse().ok();
        while !self.takes("}") {
            let name = self.expect("$").and_then(|()| self.name())?.to_ascii_uppercase();
            self.expect(":")?;
            match (&name[..], &mut probe) {
                (b"WEIGHT", _) => {
                    attributes.weight =
                        Some(self.parsed(|it| number(it).filter(|it| (0.0..1e30).contains(it)))?)
                }
                (b"SLOP", _) => {
                    attributes.slop =
                        self.parsed(|it| count(it).map(Some).or((it == b"-1").then_some(None)))?
                }
                (b"INORDER", _) => attributes.is_in_order = Some(self.parsed(truth)?),
                (b"PHONETIC", _) => attributes.is_phonetic = Some(self.parsed(truth)?),
                (_, Some(probe)) => self.vector_option(&name, probe)?,
                _ => return Err(Error::Unsupported(format!("the attribute `{}`", shown(&name)))),
            }
            self.takes(";");
        }
        Ok(attributes)
    }

    /// All but the name tune an approximate search, and change no exact one.
    fn vector_option(&mut self, option: &[u8], probe: &mut Probe) -> Result<(), Error> {
        let value = self.value()?;
        match option {
            b"AS" | b"YIELD_DISTANCE_AS" => probe.name = Some(Bytes::copy_from_slice(value)),
            b"EF_RUNTIME"
            | b"EPSILON"
            | b"HYBRID_POLICY"
            | b"BATCH_SIZE"
            | b"SEARCH_WINDOW_SIZE"
            | b"USE_SEARCH_HISTORY"
            | b"SEARCH_BUFFER_CAPACITY"
            | b"SHARD_K_RATIO" => {}
            _ => return Err(Error::Unsupported(format!("the vector option `{}`", shown(option)))),
        }
        Ok(())
    }

    fn nearest(&mut self) -> Result<(usize, Probe), Error> {
        let wanted =
            self.expect("[").and_then(|()| self.expect("KNN")).and_then(|()| self.parsed(count))?;
        let field = self.expect("@").and_then(|()| self.name())?;
        let name = [b"__", &field[..], b"_score"].concat();
        let mut probe = Probe { name: Some(name.into()), ..self.probe(field)? };
        while !self.takes("]") {
            let option = self.name()?.to_ascii_uppercase();
            self.vector_option(&option, &mut probe)?;
        }
        if self.takes("=>") {
            self.expect("{").and_then(|()| self.attributes(Some(&mut probe)))?;
        }
        Ok((wanted, probe))
    }
}

/// Drops each backslash before a sign.
fn unescaped(mut rest: &[u8]) -> Vec<u8> {
    let mut text = take_word(&mut rest);
    while let Some(sign) = rest.split_off_first() {
        text.push(*sign);
        text.extend(take_word(&mut rest));
    }
    text
}
