//! The paths of Redis: JSONPath, which begins with `$`, and the older form, which selects one value.

use std::cell::Cell;

use crate::{DEPTH_MAX, Error, Node, PATH_BYTES_MAX, Type, filter::Filter, put_string};

/// The work that the paths of one command may take: about a second. A step is one visited node, or eight bytes of it.
const STEPS_MAX: usize = 64 << 20;
/// Taking a value out of its array or object costs as much as passing this many bytes.
const CHILD_BYTES: usize = 32;
/// So does finding a value in a branch.
const LOOKUP_BYTES: usize = 512;
/// The most values that a path, or a part of it, may select.
const MATCHES_MAX: usize = 8 << 20;

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Each name is in quotes, and has its colon.
    Names(Vec<Vec<u8>>),
    Indexes(Vec<i64>),
    Slice(Option<i64>, Option<i64>, usize),
    All,
    /// The node and all that it contains.
    Descent,
    Filter(Filter),
}

/// A parsed path.
#[derive(Clone, Debug)]
pub struct Path {
    steps: Vec<Step>,
    is_legacy: bool,
    /// It begins with `$`.
    text: String,
}

/// The steps that the paths of one command have taken.
#[derive(Debug)]
pub struct Work {
    steps: Cell<usize>,
    kept_max: usize,
}

impl Default for Work {
    fn default() -> Work {
        Work::keeping(usize::MAX)
    }
}

impl Work {
    /// No work so far. [`Path::select`] returns at most this many values.
    pub fn keeping(kept_max: usize) -> Work {
        Work { steps: Cell::new(0), kept_max }
    }

    /// Whether a path has failed for lack of steps.
    pub fn is_spent(&self) -> bool {
        self.steps.get() > STEPS_MAX
    }
}

/// Takes a selected value. An error ends the selection.
pub(crate) type Take<'t, 'a> = &'t mut dyn FnMut(Node<'a>) -> Result<(), Error>;

/// The root of a selection, and the work so far.
pub(crate) struct Walk<'a> {
    pub(crate) root: Node<'a>,
    steps: Cell<usize>,
}

impl<'a> Walk<'a> {
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), Error> {
        self.steps.update(|steps| steps.saturating_add(1 + bytes / 8));
        (self.steps.get() <= STEPS_MAX).then_some(()).ok_or(Error::TooManySteps)
    }

    pub(crate) fn visit(
        &self,
        steps: &[Step],
        from: Node<'a>,
        take: Take<'_, 'a>,
    ) -> Result<(), Error> {
        self.follow(steps, &mut vec![0; steps.len()], from, take)
    }

    /// It goes depth first, and so keeps no values. `counts` has the number that each step has selected.
    fn follow(
        &self,
        steps: &[Step],
        counts: &mut [usize],
        node: Node<'a>,
        take: Take<'_, 'a>,
    ) -> Result<(), Error> {
        match steps.split_first().zip(counts.split_first_mut()) {
            Some(((step, steps), (count, counts))) => {
                self.step(step, node, count, &mut |it| self.follow(steps, counts, it, take))
            }
            None => take(node),
        }
    }

    fn step(
        &self,
        step: &Step,
        node: Node<'a>,
        count: &mut usize,
        take: Take<'_, 'a>,
    ) -> Result<(), Error> {
        let is_branch = node.branch().is_some();
        let bytes = if is_branch { LOOKUP_BYTES } else { node.bytes() };
        self.spend(bytes)?;
        if is_branch
            && matches!(step, Step::All | Step::Descent | Step::Filter(_))
            && node.kind() != Type::String
        {
            self.spend(CHILD_BYTES * node.length())?;
        }
        let before = *count;
        let mut found = |node| {
            *count += 1;
            take(node)
        };
        let elements = |most: usize| {
            let elements = node.first_elements(most);
            self.spend(if is_branch { 0 } else { CHILD_BYTES * elements.count() })
                .map(|()| elements)
        };
        match step {
            Step::Names(heads) => {
                self.spend((heads.len() - 1) * bytes)?;
                heads.iter().filter_map(|head| node.member(head)).try_for_each(found)?;
            }
            Step::Indexes(indexes) => {
                let count = |at: &i64| usize::try_from(*at).map_or(usize::MAX, |at| at + 1);
                let elements = elements(indexes.iter().map(count).max().unwrap_or(0))?;
                let place = |at: &i64| {
                    usize::try_from(if *at < 0 { at + elements.count() as i64 } else { *at })
                };
                indexes
                    .iter()
                    .filter_map(|at| elements.get(place(at).ok()?))
                    .try_for_each(found)?;
            }
            Step::Slice(from, to, stride) => {
                let elements = elements(usize::MAX)?;
                let len = elements.count() as i64;
                let place = |at: i64| (if at < 0 { at + len } else { at }).clamp(0, len) as usize;
                let range = place(from.unwrap_or(0))..place(to.unwrap_or(len));
                match *stride {
                    1 => elements.range(range).try_for_each(found)?,
                    stride => range
                        .step_by(stride)
                        .filter_map(|at| elements.get(at))
                        .try_for_each(found)?,
                }
            }
            Step::All => node.children().try_for_each(found)?,
            Step::Descent if node.depth() < DEPTH_MAX => {
                found(node)?;
                let is_nested = |it: &Node<'_>| matches!(it.kind(), Type::Array | Type::Object);
                return node
                    .children()
                    .filter(is_nested)
                    .try_for_each(|it| self.step(step, it, count, take));
            }
            Step::Descent => {}
            Step::Filter(filter) => {
                for child in node.children() {
                    self.spend(2 * CHILD_BYTES)?;
                    if filter.holds(child, self)? {
                        found(child)?;
                    }
                }
            }
        }
        self.spend(if *count > MATCHES_MAX {
            usize::MAX
        } else {
            CHILD_BYTES / 2 * (*count - before)
        })
    }
}

impl Path {
    /// Parses a path of either form.
    ///
    /// # Errors
    /// It is invalid, or exceeds a limit.
    pub fn parse(text: &[u8]) -> Result<Path, Error> {
        if text.len() > PATH_BYTES_MAX {
            return Err(Error::PathTooLong);
        }
        let text = str::from_utf8(text).map_err(|error| Error::Path(error.valid_up_to()))?;
        let (is_legacy, text) = match text.as_bytes() {
            [b'$'] | [b'$', b'.' | b'[', ..] => (false, text.to_owned()),
            [b'.'] => (true, "$".to_owned()),
            [b'.', ..] => (true, format!("${text}")),
            _ => (true, format!("$.{text}")),
        };
        let mut parser = Parser { text: text.as_bytes(), at: 1, depth: 0, patterns: 0 };
        let steps = parser.steps()?;
        if parser.at < text.len() {
            return Err(parser.error());
        }
        Ok(Path { steps, is_legacy, text })
    }

    /// Whether it has the older form, for which commands reply with one value.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether it selects the whole document.
    pub fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// Its text as a JSONPath.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether it names one place, which may not exist.
    pub fn is_static(&self) -> bool {
        self.steps.iter().all(|step| match step {
            Step::Names(names) => names.len() == 1,
            Step::Indexes(indexes) => indexes.len() == 1,
            _ => false,
        })
    }

    /// Splits a path that ends with a name into the path of the object, and that name with its quotes and colon.
    pub fn parent(&self) -> Option<(Path, &[u8])> {
        let (Step::Names(names), steps) = self.steps.split_last()? else { return None };
        Some((
            Path { steps: steps.to_vec(), is_legacy: self.is_legacy, text: String::new() },
            &names[0],
        ))
    }

    /// The values that it selects, in the order of Redis.
    ///
    /// # Errors
    /// That takes too much work, with what the command has done before, or they are too many to keep.
    pub fn select<'a>(&self, root: Node<'a>, work: &Work) -> Result<Vec<Node<'a>>, Error> {
        let mut nodes = vec![];
        self.walk(root, work, &mut |node| {
            nodes.push(node);
            (nodes.len() <= work.kept_max).then_some(()).ok_or(Error::TooManyValues(work.kept_max))
        })?;
        Ok(nodes)
    }

    /// Passes those values on, one at a time.
    ///
    /// # Errors
    /// That takes too much work. Some may have been passed on by then.
    pub fn visit<'a>(
        &self,
        root: Node<'a>,
        work: &Work,
        take: &mut dyn FnMut(Node<'a>),
    ) -> Result<(), Error> {
        self.walk(root, work, &mut |node| {
            take(node);
            Ok(())
        })
    }

    fn walk<'a>(&self, root: Node<'a>, work: &Work, take: Take<'_, 'a>) -> Result<(), Error> {
        let walk = Walk { root, steps: work.steps.clone() };
        let result = walk.visit(&self.steps, root, take);
        work.steps.set(walk.steps.get());
        result
    }
}

pub(crate) struct Parser<'a> {
    pub(crate) text: &'a [u8],
    pub(crate) at: usize,
    /// The open parentheses and filters.
    pub(crate) depth: usize,
    /// The regular expressions so far.
    pub(crate) patterns: usize,
}

impl<'a> Parser<'a> {
    pub(crate) fn error(&self) -> Error {
        Error::Path(self.at)
    }

    pub(crate) fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        self.at += self.text[start..].iter().take_while(|it| is_wanted(**it)).count();
        &self.text[start..self.at]
    }

    fn takes_next(&mut self, word: &str) -> bool {
        let is_next = self.text[self.at..].starts_with(word.as_bytes());
        self.at += if is_next { word.len() } else { 0 };
        is_next
    }

    /// Skips spaces, and then the word if it is next.
    pub(crate) fn takes(&mut self, word: &str) -> bool {
        self.take_while(|it| it == b' ');
        self.takes_next(word)
    }

    pub(crate) fn expect(&mut self, word: &str) -> Result<(), Error> {
        self.takes(word).then_some(()).ok_or_else(|| self.error())
    }

    pub(crate) fn steps(&mut self) -> Result<Vec<Step>, Error> {
        let mut steps = vec![];
        loop {
            let descends = self.takes_next("..");
            steps.extend(descends.then_some(Step::Descent));
            let has_dot = descends || self.takes_next(".");
            steps.push(if self.takes_next("[") {
                let step = self.bracket()?;
                self.expect("]").map(|()| step)?
            } else if !has_dot {
                return Ok(steps);
            } else if self.takes_next("*") {
                Step::All
            } else {
                let is_nested = self.depth > 0;
                let ends = |it| b" .[]*".contains(&it) || is_nested && b"()=!<>&|,".contains(&it);
                let name = Some(self.take_while(|it| !ends(it))).filter(|name| !name.is_empty());
                Step::Names(vec![head(name.ok_or_else(|| self.error())?)])
            });
        }
    }

    fn bracket(&mut self) -> Result<Step, Error> {
        if self.takes("*") {
            return Ok(Step::All);
        }
        if self.takes("?") {
            return self.filter().map(Step::Filter);
        }
        if let Some(first) = self.quoted()? {
            let mut names = vec![head(&first)];
            while self.takes(",") {
                names.push(head(&self.quoted()?.ok_or_else(|| self.error())?));
            }
            return Ok(Step::Names(names));
        }
        let first = self.integer()?;
        if self.takes(":") {
            let to = self.integer()?;
            let stride = if self.takes(":") { self.integer()? } else { None };
            let stride = usize::try_from(stride.unwrap_or(1)).ok().filter(|it| *it > 0);
            return Ok(Step::Slice(first, to, stride.ok_or_else(|| self.error())?));
        }
        let mut indexes = vec![first.ok_or_else(|| self.error())?];
        while self.takes(",") {
            indexes.push(self.integer()?.ok_or_else(|| self.error())?);
        }
        Ok(Step::Indexes(indexes))
    }

    fn integer(&mut self) -> Result<Option<i64>, Error> {
        self.takes("");
        match self.take_while(|it| it == b'-' || it.is_ascii_digit()) {
            [] => Ok(None),
            digits => String::from_utf8_lossy(digits).parse().map(Some).map_err(|_| self.error()),
        }
    }

    /// Parses a string in single or double quotes, if one is next. A backslash escapes only itself and quotes.
    pub(crate) fn quoted(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(quote) = ["'", "\""].into_iter().find(|it| self.takes(it)) else {
            return Ok(None);
        };
        let mut string = vec![];
        while !self.takes_next(quote) {
            self.at +=
                usize::from(matches!(self.text[self.at..], [b'\\', b'\\' | b'"' | b'\'', ..]));
            string.push(*self.text.get(self.at).ok_or_else(|| self.error())?);
            self.at += 1;
        }
        Ok(Some(string))
    }
}

fn head(name: &[u8]) -> Vec<u8> {
    let mut head = vec![];
    put_string(&mut head, name);
    head.push(b':');
    head
}
