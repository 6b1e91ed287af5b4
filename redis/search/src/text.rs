//! Words: how a text is divided into them, their stems, and the patterns that match them.

use icu_casemap::CaseMapper;
// Only for its version: see Cargo.toml.
use icu_casemap_data as _;
use icu_locale_core::LanguageIdentifier;
use rust_stemmers::{Algorithm, Stemmer};

/// Redis leaves these out of an index, unless it has a list of its own.
pub(crate) const STOPWORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the their then \
                                    there these they this to was will with";

/// The languages of Redis in the order of their numbers, and the stemmer of each that has one here.
#[rustfmt::skip]
pub(crate) const LANGUAGES: [(&str, Option<Algorithm>); 29] = {
    use Algorithm::*;
    [
        ("english", Some(English)), ("arabic", Some(Arabic)), ("basque", None), ("catalan", None), ("chinese", None),
        ("danish", Some(Danish)), ("dutch", Some(Dutch)), ("finnish", Some(Finnish)), ("french", Some(French)),
        ("german", Some(German)), ("greek", Some(Greek)), ("hindi", None), ("hungarian", Some(Hungarian)),
        ("italian", Some(Italian)), ("indonesian", None), ("irish", None), ("lithuanian", None), ("nepali", None),
        ("norwegian", Some(Norwegian)), ("portuguese", Some(Portuguese)), ("romanian", Some(Romanian)),
        ("russian", Some(Russian)), ("spanish", Some(Spanish)), ("swedish", Some(Swedish)), ("tamil", Some(Tamil)),
        ("turkish", Some(Turkish)), ("armenian", None), ("serbian", None), ("yiddish", None),
    ]
};

/// A stemmer takes time that grows with the square of a word's length, and no language has longer words.
const STEMMED_BYTES_MAX: usize = 64;

pub(crate) fn stem(algorithm: Algorithm, word: &[u8]) -> Vec<u8> {
    match str::from_utf8(word) {
        Ok(word) if word.len() <= STEMMED_BYTES_MAX => {
            Stemmer::create(algorithm).stem(word).as_bytes().to_vec()
        }
        _ => word.to_vec(),
    }
}

/// The text in lower case.
pub(crate) fn folded(text: &[u8]) -> Vec<u8> {
    match str::from_utf8(text) {
        Ok(text) if !text.is_ascii() => {
            // Letter by letter, since a last sigma is spelled differently, and a prefix would not match. Only İ becomes two.
            let lower = |letter| CaseMapper::new().simple_lowercase(letter);
            String::from_iter(text.replace('İ', "i\u{307}").chars().map(lower)).into_bytes()
        }
        _ => text.to_ascii_lowercase(),
    }
}

/// The text in upper case.
pub(crate) fn upper_case(text: &[u8]) -> Vec<u8> {
    match str::from_utf8(text) {
        Ok(text) => CaseMapper::new()
            .uppercase_to_string(text, &LanguageIdentifier::UNKNOWN)
            .as_bytes()
            .to_vec(),
        Err(_) => text.to_ascii_uppercase(),
    }
}

pub(crate) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Splits off the word that a text begins with. A backslash makes the next sign a part of it.
pub(crate) fn take_word(rest: &mut &[u8]) -> Vec<u8> {
    let mut word = vec![];
    loop {
        let (byte, used) = match **rest {
            [b'\\', sign, ..] if !is_in_word(sign) || sign == b'_' => (sign, 2),
            [byte, ..] if is_in_word(byte) || byte == b'\\' => (byte, 1),
            _ => return word,
        };
        word.push(byte);
        *rest = &rest[used..];
    }
}

/// The words of a text, in lower case.
pub(crate) fn words(mut rest: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        rest = &rest[rest.iter().position(|it| is_in_word(*it) || *it == b'\\')?..];
        Some(folded(&take_word(&mut rest)))
    })
}

/// What a query asks of a word or a tag.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Pattern {
    /// The word, or another with its stem.
    Word(Vec<u8>),
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    /// With `*`, `?`, and backslashes that escape them.
    Wildcard(Vec<u8>),
    /// The word, with at most this many letters added, dropped or changed.
    Fuzzy(Vec<u8>, usize),
}

fn letters(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.chunk_by(|_, next| next & 0xc0 == 0x80)
}

impl Pattern {
    /// A pattern for a text with or without anything before it and behind it.
    pub(crate) fn affix(text: Vec<u8>, is_open_before: bool, is_open_behind: bool) -> Pattern {
        if !is_open_before {
            return if is_open_behind { Pattern::Prefix(text) } else { Pattern::Word(text) };
        }
        let escaped = text.iter().flat_map(|byte| [b'\\', *byte]);
        Pattern::Wildcard(
            b"*".iter().copied().chain(escaped).chain(is_open_behind.then_some(b'*')).collect(),
        )
    }

    pub(crate) fn folded(&self) -> Pattern {
        match self {
            Pattern::Word(text) => Pattern::Word(folded(text)),
            Pattern::Exact(text) => Pattern::Exact(folded(text)),
            Pattern::Prefix(text) => Pattern::Prefix(folded(text)),
            Pattern::Wildcard(text) => Pattern::Wildcard(folded(text)),
            Pattern::Fuzzy(text, most) => Pattern::Fuzzy(folded(text), *most),
        }
    }
}

pub(crate) fn fits_wildcard(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // Only the last star is tried again, so the time is the product of the lengths at most.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        let letter = letters(text).next().map_or(0, <[u8]>::len);
        (pattern, text) = match (pattern, text) {
            ([], []) => return true,
            ([b'*', rest @ ..], _) => *retry.insert((rest, text)),
            ([b'?', rest @ ..], [_, ..]) => (rest, &text[letter..]),
            ([b'\\', wanted, rest @ ..], [byte, more @ ..]) if wanted == byte => (rest, more),
            ([wanted, rest @ ..], [byte, more @ ..]) if wanted == byte && *wanted != b'\\' => {
                (rest, more)
            }
            _ => match retry {
                Some((rest, [_, more @ ..])) => *retry.insert((rest, more)),
                _ => return false,
            },
        };
    }
}

/// Returns the test whether a text's Levenshtein distance from `word` is at most `most`.
pub(crate) fn nearness(word: &[u8], most: usize) -> impl FnMut(&[u8]) -> bool {
    let code = |letter: &[u8]| letter.iter().fold(0_u64, |code, it| code << 8 | u64::from(*it));
    let (word, mut row) = (Vec::from_iter(letters(word).map(code)), vec![]);
    move |text| {
        if letters(text).count().abs_diff(word.len()) > most {
            return false;
        }
        row.clear();
        row.extend(0..=word.len());
        // Only the cells near the diagonal can hold a small distance.
        let is_in_reach = letters(text).map(code).enumerate().all(|(at, letter)| {
            let first = at.saturating_sub(most);
            let mut diagonal = std::mem::replace(&mut row[first], at + 1);
            let mut least = at + 1;
            for place in first..word.len().min(at + most + 1) {
                let changed = diagonal + usize::from(word[place] != letter);
                diagonal = row[place + 1];
                row[place + 1] = changed.min(diagonal + 1).min(row[place] + 1);
                least = least.min(row[place + 1]);
            }
            least <= most
        });
        is_in_reach && row[word.len()] <= most
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas of two builds must find the same. Other stems need a feature level.
    #[test]
    fn stems_are_pinned() {
        use Algorithm::*;
        for (algorithm, word, expected) in [
            (English, "generously", "generous"),
            (English, "skies", "sky"),
            (German, "häuser", "haus"),
            (French, "continuellement", "continuel"),
            (Spanish, "corriendo", "corr"),
            (Russian, "книгами", "книг"),
            (Greek, "αντίθετε", "αντιθετ"),
        ] {
            assert_eq!(String::from_utf8(stem(algorithm, word.as_bytes())).unwrap(), expected);
        }
    }

    fn distance(one: &[char], other: &[char]) -> usize {
        let ([a, one_rest @ ..], [b, other_rest @ ..]) = (one, other) else {
            return one.len() + other.len();
        };
        let dropped = distance(one_rest, other).min(distance(one, other_rest));
        (distance(one_rest, other_rest) + usize::from(a != b)).min(dropped + 1)
    }

    #[test]
    fn words_are_near_within_their_levenshtein_distance() {
        let word =
            |bits: u32| (0..bits.ilog2()).map(move |at| ['a', 'ü'][(bits >> at & 1) as usize]);
        for (one, other) in (1..64).flat_map(|one| (1..64).map(move |other| (one, other))) {
            let wanted = distance(&Vec::from_iter(word(one)), &Vec::from_iter(word(other)));
            let [one, other] = [one, other].map(|it| String::from_iter(word(it)));
            for most in 1..=3 {
                let is_near = nearness(one.as_bytes(), most)(other.as_bytes());
                assert_eq!(is_near, wanted <= most, "{one} {other} {most}");
            }
        }
    }
}
