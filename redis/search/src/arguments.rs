//! Reads the arguments of a command from left to right.

use bytes::Bytes;

use crate::{Error, error::shown};

pub(crate) struct Arguments<'a> {
    rest: &'a [Bytes],
    /// The last keyword, for errors.
    keyword: String,
}

/// Parses a number other than NaN.
pub(crate) fn number(text: &[u8]) -> Option<f64> {
    // Adding zero turns -0 into 0.
    str::from_utf8(text).ok()?.parse().ok().filter(|it: &f64| !it.is_nan()).map(|it| it + 0.0)
}

pub(crate) fn count(text: &[u8]) -> Option<usize> {
    str::from_utf8(text).ok()?.parse().ok()
}

impl<'a> Arguments<'a> {
    pub(crate) fn new(keyword: &str, rest: &'a [Bytes]) -> Self {
        Arguments { rest, keyword: keyword.to_owned() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn expected(&self, what: &'static str) -> Error {
        Error::Expected(self.keyword.clone(), what)
    }

    /// Takes the next argument in upper case.
    pub(crate) fn keyword(&mut self) -> Option<String> {
        self.keyword = shown(self.rest.split_off_first()?).to_ascii_uppercase();
        Some(self.keyword.clone())
    }

    /// Takes the next argument if it is this word.
    pub(crate) fn takes(&mut self, word: &str) -> bool {
        self.rest.first().is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()))
            && self.keyword().is_some()
    }

    pub(crate) fn word(&mut self) -> Result<&'a Bytes, Error> {
        self.rest.split_off_first().ok_or_else(|| self.expected("an argument"))
    }

    /// Takes `AS name`, if that is next.
    pub(crate) fn alias(&mut self) -> Result<Option<&'a Bytes>, Error> {
        self.takes("AS").then(|| self.word()).transpose()
    }

    pub(crate) fn count(&mut self) -> Result<usize, Error> {
        count(self.word()?).ok_or_else(|| self.expected("a whole number from 0"))
    }

    pub(crate) fn number(&mut self) -> Result<f64, Error> {
        number(self.word()?).ok_or_else(|| self.expected("a number"))
    }

    /// Takes a count, and that many arguments.
    pub(crate) fn list(&mut self) -> Result<&'a [Bytes], Error> {
        let count = self.count()?;
        self.rest
            .split_off(..count)
            .ok_or_else(|| self.expected("as many arguments as the count says"))
    }

    /// Takes one of these words, and returns what it stands for.
    pub(crate) fn choice<T: Copy>(&mut self, all: &[(&str, T)]) -> Result<T, Error> {
        let word = self.word()?;
        let found = all.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found
            .map(|it| it.1)
            .ok_or_else(|| Error::Unsupported(format!("{} `{}`", self.keyword, shown(word))))
    }
}
