//! The commands of `--command`, with their placeholders.

use std::str::FromStr;

use quorate_client::encode;

use super::plan::{Source, key};

const KEY: &str = "__key__";
const VALUE: &str = "__value__";

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    Key,
    Value,
}

/// A command whose words are quoted as in a shell. Each `__key__` stands for a random key, and each `__value__` for a value.
#[derive(Clone, Debug)]
pub struct Template {
    text: String,
    words: Vec<Vec<Piece>>,
}

/// Why a text is no [`Template`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TemplateError {
    /// It has no word.
    #[error("it has no command; try 'INCR __key__'")]
    Empty,
    /// A quotation mark or a backslash is not closed.
    #[error("a quotation mark is not closed, or a backslash ends the text")]
    Unclosed,
}

impl FromStr for Template {
    type Err = TemplateError;

    fn from_str(text: &str) -> Result<Template, TemplateError> {
        let words = shlex::split(text).ok_or(TemplateError::Unclosed)?;
        if words.is_empty() {
            return Err(TemplateError::Empty);
        }
        Ok(Template { text: text.into(), words: words.iter().map(|word| pieces(word)).collect() })
    }
}

fn pieces(word: &str) -> Vec<Piece> {
    let mut pieces = vec![];
    for (number, between_keys) in word.split(KEY).enumerate() {
        pieces.extend((number > 0).then_some(Piece::Key));
        for (number, text) in between_keys.split(VALUE).enumerate() {
            pieces.extend((number > 0).then_some(Piece::Value));
            pieces.extend((!text.is_empty()).then(|| Piece::Text(text.into())));
        }
    }
    pieces
}

impl Template {
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Appends the command to `out`, with new keys and values.
    pub(super) fn encode(&self, source: &mut Source, out: &mut Vec<u8>) {
        let mut fill = |pieces: &Vec<Piece>| {
            let mut word = vec![];
            for piece in pieces {
                match piece {
                    Piece::Text(text) => word.extend_from_slice(text.as_bytes()),
                    Piece::Key => word.extend_from_slice(&key(source.key())),
                    Piece::Value => word.extend_from_slice(source.value()),
                }
            }
            word
        };
        let words = Vec::from_iter(self.words.iter().map(&mut fill));
        encode(&Vec::from_iter(words.iter().map(Vec::as_slice)), out);
    }
}

#[cfg(test)]
mod tests {
    use super::{Piece::*, *};

    #[test]
    fn template_has_quoted_words_and_placeholders_anywhere_in_them() {
        let template: Template =
            "EVAL 'return #KEYS' '' h:__key__:__value____key__".parse().unwrap();
        let text = |text: &str| Text(text.into());
        let last = vec![text("h:"), Key, text(":"), Value, Key];
        assert_eq!(template.words, [vec![text("EVAL")], vec![text("return #KEYS")], vec![], last]);
        assert!(matches!(" ".parse::<Template>(), Err(TemplateError::Empty)));
        assert!(matches!("GET 'k".parse::<Template>(), Err(TemplateError::Unclosed)));
    }
}
