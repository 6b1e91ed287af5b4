//! Pattern matching for `find`, `match`, `gmatch` and `gsub`.

use crate::{
    Value,
    machine::{Machine, Stop, raised},
};

const CAPTURES_MAX: usize = 32;
/// Maximum recursion depth of the matcher.
const DEPTH_MAX: usize = 200;

/// A pattern capture.
#[derive(Clone, Copy, Debug)]
enum Capture {
    /// A capture that is not closed yet.
    Open(usize),
    Part(usize, usize),
    /// A position capture, `()`.
    Position(usize),
}

/// Looks for one pattern in one text.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
    depth: usize,
    /// The remaining step budget.
    left: u64,
}

type MatchResult = Result<Option<usize>, Stop>;

impl<'a> Matcher<'a> {
    pub(super) fn new(machine: &Machine<'_>, text: &'a [u8], pattern: &'a [u8]) -> Matcher<'a> {
        Matcher { text, pattern, captures: vec![], depth: 0, left: machine.steps_left() }
    }

    /// The number of steps that the matcher has taken.
    pub(super) fn steps(&self, machine: &Machine<'_>) -> usize {
        (machine.steps_left() - self.left) as usize
    }

    /// Matches at offset `at` and returns the end of the match.
    pub(super) fn fits_at(&mut self, at: usize) -> MatchResult {
        self.captures.clear();
        self.fits(at, 0)
    }

    fn step(&mut self) -> Result<(), Stop> {
        self.left = self.left.checked_sub(1).ok_or(Stop::TooManySteps)?;
        Ok(())
    }

    fn fits(&mut self, at: usize, item: usize) -> MatchResult {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(raised("pattern too complex"));
        }
        let found = self.fits_here(at, item);
        self.depth -= 1;
        found
    }

    fn fits_here(&mut self, mut at: usize, mut item: usize) -> MatchResult {
        loop {
            self.step()?;
            match &self.pattern[item..] {
                [] => return Ok(Some(at)),
                [b'(', b')', ..] => return self.capture(Capture::Position(at), at, item + 2),
                [b'(', ..] => return self.capture(Capture::Open(at), at, item + 1),
                [b')', ..] => return self.end_capture(at, item + 1),
                [b'%', b'b', rest @ ..] => {
                    let [open, close, ..] = rest else { return Err(raised("unbalanced pattern")) };
                    match self.balanced(at, *open, *close) {
                        Some(end) => (at, item) = (end, item + 4),
                        None => return Ok(None),
                    }
                    continue;
                }
                [b'%', b'f', ..] => {
                    if self.pattern.get(item + 2) != Some(&b'[') {
                        return Err(raised("missing '[' after '%f' in pattern"));
                    }
                    let end = self.class_end(item + 2)?;
                    let before = at.checked_sub(1).map_or(0, |before| self.text[before]);
                    let here = self.text.get(at).copied().unwrap_or(0);
                    if self.is_in_set(before, item + 2, end) || !self.is_in_set(here, item + 2, end)
                    {
                        return Ok(None);
                    }
                    item = end;
                    continue;
                }
                [b'%', digit @ b'0'..=b'9', ..] => {
                    match self.captured_again(at, *digit)? {
                        Some(end) => (at, item) = (end, item + 2),
                        None => return Ok(None),
                    }
                    continue;
                }
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                _ => {}
            }
            let end = self.class_end(item)?;
            let fits = self.fits_one(at, item, end);
            match self.pattern.get(end) {
                Some(b'?') => {
                    if fits && let Some(found) = self.fits(at + 1, end + 1)? {
                        return Ok(Some(found));
                    }
                    item = end + 1;
                }
                Some(b'*') => return self.most(at, item, end),
                Some(b'+') => return if fits { self.most(at + 1, item, end) } else { Ok(None) },
                Some(b'-') => return self.fewest(at, item, end),
                _ if fits => (at, item) = (at + 1, end),
                _ => return Ok(None),
            }
        }
    }

    /// Matches a greedy repetition, backtracking until the rest matches.
    fn most(&mut self, at: usize, item: usize, end: usize) -> MatchResult {
        let mut count = 0;
        while self.fits_one(at + count, item, end) {
            self.step()?;
            count += 1;
        }
        loop {
            if let Some(found) = self.fits(at + count, end + 1)? {
                return Ok(Some(found));
            }
            let Some(fewer) = count.checked_sub(1) else { return Ok(None) };
            count = fewer;
        }
    }

    /// Matches a lazy repetition.
    fn fewest(&mut self, mut at: usize, item: usize, end: usize) -> MatchResult {
        loop {
            if let Some(found) = self.fits(at, end + 1)? {
                return Ok(Some(found));
            }
            if !self.fits_one(at, item, end) {
                return Ok(None);
            }
            at += 1;
        }
    }

    fn capture(&mut self, capture: Capture, at: usize, item: usize) -> MatchResult {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(raised("too many captures"));
        }
        let count = self.captures.len();
        self.captures.push(capture);
        let found = self.fits(at, item)?;
        if found.is_none() {
            self.captures.truncate(count);
        }
        Ok(found)
    }

    fn end_capture(&mut self, at: usize, item: usize) -> MatchResult {
        let open = self.captures.iter().rposition(|capture| matches!(capture, Capture::Open(_)));
        let open = open.ok_or_else(|| raised("invalid pattern capture"))?;
        let former = self.captures[open];
        if let Capture::Open(from) = former {
            self.captures[open] = Capture::Part(from, at);
        }
        let found = self.fits(at, item)?;
        if found.is_none() {
            self.captures[open] = former;
        }
        Ok(found)
    }

    fn captured_again(&mut self, at: usize, digit: u8) -> MatchResult {
        let number = usize::from(digit).checked_sub(usize::from(b'1'));
        let capture = number.and_then(|number| self.captures.get(number));
        let (from, to) = match capture {
            Some(Capture::Part(from, to)) => (from, to),
            Some(Capture::Position(_)) => return Ok(None),
            _ => return Err(raised("invalid capture index")),
        };
        let part = &self.text[*from..*to];
        Ok(self.text[at..].starts_with(part).then_some(at + part.len()))
    }

    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Option<usize> {
        if self.text.get(at) != Some(&open) {
            return None;
        }
        let mut depth = 1;
        for (place, byte) in self.text.iter().enumerate().skip(at + 1) {
            if *byte == close {
                depth -= 1;
                if depth == 0 {
                    return Some(place + 1);
                }
            } else if *byte == open {
                depth += 1;
            }
        }
        None
    }

    /// Returns the end of the pattern item that starts at `item`.
    fn class_end(&self, item: usize) -> Result<usize, Stop> {
        let pattern = self.pattern;
        match pattern[item] {
            b'%' if item + 1 == pattern.len() => Err(raised("malformed pattern (ends with '%')")),
            b'%' => Ok(item + 2),
            b'[' => {
                let mut at = item + 1;
                if pattern.get(at) == Some(&b'^') {
                    at += 1;
                }
                // A leading `]` is a member of the set.
                loop {
                    let missing = || raised("malformed pattern (missing ']')");
                    let byte = pattern.get(at).ok_or_else(missing)?;
                    at += if *byte == b'%' { 2 } else { 1 };
                    if pattern.get(at) == Some(&b']') {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(item + 1),
        }
    }

    fn fits_one(&self, at: usize, item: usize, end: usize) -> bool {
        let Some(byte) = self.text.get(at).copied() else { return false };
        match self.pattern[item] {
            b'.' => true,
            b'%' => is_of_class(byte, self.pattern[item + 1]),
            b'[' => self.is_in_set(byte, item, end),
            other => other == byte,
        }
    }

    fn is_in_set(&self, byte: u8, item: usize, end: usize) -> bool {
        let mut set = &self.pattern[item + 1..end - 1];
        let is_negated = set.first() == Some(&b'^');
        if is_negated {
            set = &set[1..];
        }
        let mut is_in = false;
        while let [first, rest @ ..] = set {
            set = match (first, rest) {
                (b'%', [class, rest @ ..]) => {
                    is_in |= is_of_class(byte, *class);
                    rest
                }
                (from, [b'-', to, rest @ ..]) => {
                    is_in |= (*from..=*to).contains(&byte);
                    rest
                }
                (one, rest) => {
                    is_in |= *one == byte;
                    rest
                }
            };
        }
        is_in != is_negated
    }

    pub(super) fn text_of(&self, (from, to): (usize, usize)) -> &[u8] {
        &self.text[from..to]
    }

    /// Returns the number of captures.
    pub(super) fn count(&self) -> usize {
        self.captures.len()
    }

    /// Returns one capture, or the whole match if there are no captures.
    pub(super) fn value(
        &self,
        machine: &mut Machine<'_>,
        number: usize,
        whole: (usize, usize),
    ) -> Result<Value, Stop> {
        let (from, to) = match self.captures.get(number) {
            Some(Capture::Part(from, to)) => (*from, *to),
            Some(Capture::Position(at)) => return Ok(Value::Number((at + 1) as f64)),
            Some(Capture::Open(_)) => return Err(raised("unfinished capture")),
            None if number == 0 => whole,
            None => return Err(raised("invalid capture index")),
        };
        machine.text(self.text[from..to].to_vec())
    }

    /// Returns all captures, or the whole match if there are none.
    pub(super) fn values(
        &self,
        machine: &mut Machine<'_>,
        whole: (usize, usize),
    ) -> Result<Vec<Value>, Stop> {
        (0..self.count().max(1)).map(|number| self.value(machine, number, whole)).collect()
    }
}

fn is_of_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}
