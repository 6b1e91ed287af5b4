//! The lexer.

use std::fmt;

use crate::number;

/// Reserved words.
const RESERVED: &[&str] = &[
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local",
    "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
];
/// Operators and punctuation, longest first.
const SIGNS: &[&str] = &[
    "...", "..", "==", "~=", "<=", ">=", "+", "-", "*", "/", "%", "^", "#", "<", ">", "=", "(",
    ")", "{", "}", "[", "]", ";", ":", ",", ".",
];

/// A token.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token {
    /// A reserved word, operator or punctuation mark.
    Fixed(&'static str),
    /// A byte that begins no token.
    Unknown(u8),
    Name(Box<[u8]>),
    String(Box<[u8]>),
    Number(f64),
    End,
}

/// A syntax error, with the message of reference Lua. The script's name precedes each message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SyntaxError {
    #[error("{line}: {what} near '{text}'")]
    Near { line: u32, what: String, text: String },
    #[error("{line}: {function} has more than {most} {what}")]
    Limit { line: u32, function: String, most: usize, what: &'static str },
}

/// The result of a step of the compiler. The error is boxed to keep the frames of its recursion small.
pub(crate) type Syntax<T> = Result<T, Box<SyntaxError>>;

/// A token and its position.
#[derive(Clone, Debug)]
pub(crate) struct SpannedToken {
    pub(crate) token: Token,
    pub(crate) line: u32,
    from: usize,
    to: usize,
}

/// Reads tokens.
pub(crate) struct Lexer<'a> {
    source: &'a [u8],
    at: usize,
    line: u32,
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(source: &'a [u8]) -> Lexer<'a> {
        Lexer { source, at: 0, line: 1 }
    }

    fn here(&self) -> &'a [u8] {
        &self.source[self.at..]
    }

    fn starts_with(&self, text: &str) -> bool {
        self.here().starts_with(text.as_bytes())
    }

    /// An error at a token.
    pub(crate) fn error(&self, what: impl fmt::Display, near: &SpannedToken) -> Box<SyntaxError> {
        let text = match &near.token {
            Token::End => "<eof>".into(),
            Token::Unknown(byte) if byte.is_ascii_control() => format!("char({byte})"),
            _ => String::from_utf8_lossy(&self.source[near.from..near.to]).into_owned(),
        };
        Box::new(SyntaxError::Near { line: near.line, what: what.to_string(), text })
    }

    /// Builds an error that quotes the source from offset `from`.
    fn error_since(&self, what: &str, from: usize) -> Box<SyntaxError> {
        let token = if self.here().is_empty() { Token::End } else { Token::Unknown(b' ') };
        self.error(what, &SpannedToken { token, line: self.line, from, to: self.at })
    }

    /// Reads the next token.
    pub(crate) fn next(&mut self) -> Syntax<SpannedToken> {
        self.skip_space()?;
        let from = self.at;
        let token = match self.here() {
            [] => Token::End,
            [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
                let name = self.take_while(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
                let reserved = RESERVED.iter().find(|word| word.as_bytes() == name);
                reserved.map_or_else(|| Token::Name(name.into()), |word| Token::Fixed(word))
            }
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => self.number()?,
            [quote @ (b'"' | b'\''), ..] => Token::String(self.quoted(*quote)?.into()),
            [b'[', b'[' | b'=', ..] if self.long_level().is_some() => {
                Token::String(self.long("string")?.into())
            }
            [first, ..] => {
                let sign = SIGNS.iter().find(|sign| self.starts_with(sign));
                self.at += sign.map_or(1, |sign| sign.len());
                sign.map_or(Token::Unknown(*first), |sign| Token::Fixed(sign))
            }
        };
        Ok(SpannedToken { token, line: self.line, from, to: self.at })
    }

    fn take_while(&mut self, fits: impl Fn(u8) -> bool) -> &'a [u8] {
        let here = self.here();
        let length = here.iter().position(|byte| !fits(*byte)).unwrap_or(here.len());
        self.at += length;
        &here[..length]
    }

    fn skip_space(&mut self) -> Syntax<()> {
        loop {
            match self.here() {
                [b'\n' | b'\r', ..] => self.skip_line_end(),
                [b' ' | b'\t' | 0x0b | 0x0c, ..] => self.at += 1,
                [b'-', b'-', ..] => {
                    self.at += 2;
                    if self.long_level().is_some() {
                        self.long("comment")?;
                    } else {
                        self.take_while(|byte| byte != b'\n' && byte != b'\r');
                    }
                }
                _ => return Ok(()),
            }
        }
    }

    /// Skips CR, LF, or both in either order.
    fn skip_line_end(&mut self) {
        let both = matches!(self.here(), [b'\n', b'\r', ..] | [b'\r', b'\n', ..]);
        self.at += if both { 2 } else { 1 };
        self.line += 1;
    }

    fn number(&mut self) -> Syntax<Token> {
        let from = self.at;
        self.take_while(|byte| byte.is_ascii_digit() || byte == b'.');
        if let [b'e' | b'E', rest @ ..] = self.here() {
            self.at += if let [b'+' | b'-', ..] = rest { 2 } else { 1 };
        }
        self.take_while(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        let number = number::parse(&self.source[from..self.at]);
        let malformed = || {
            let (token, line, to) = (Token::Number(0.0), self.line, self.at);
            self.error("malformed number", &SpannedToken { token, line, from, to })
        };
        number.map(Token::Number).ok_or_else(malformed)
    }

    fn quoted(&mut self, quote: u8) -> Syntax<Vec<u8>> {
        let from = self.at;
        self.at += 1;
        let mut text = vec![];
        loop {
            text.extend(
                self.take_while(|byte| !matches!(byte, b'\\' | b'\n' | b'\r') && byte != quote),
            );
            match self.here() {
                [] | [b'\n' | b'\r', ..] => return Err(self.error_since("unfinished string", from)),
                [b'\\', escaped, ..] => {
                    self.at += 1;
                    match escaped {
                        b'\n' | b'\r' => {
                            self.skip_line_end();
                            text.push(b'\n');
                        }
                        b'0'..=b'9' => {
                            let digits = self.here().iter().take(3);
                            let digits: Vec<u32> =
                                digits.map_while(|byte| (*byte as char).to_digit(10)).collect();
                            self.at += digits.len();
                            let number = digits.iter().fold(0, |number, digit| number * 10 + digit);
                            let Ok(byte) = u8::try_from(number) else {
                                self.at -= 1 + digits.len();
                                return Err(self.error_since("escape sequence too large", from));
                            };
                            text.push(byte);
                        }
                        escaped => {
                            self.at += 1;
                            text.push(match escaped {
                                b'a' => 0x07,
                                b'b' => 0x08,
                                b'f' => 0x0c,
                                b'n' => b'\n',
                                b'r' => b'\r',
                                b't' => b'\t',
                                b'v' => 0x0b,
                                other => *other,
                            });
                        }
                    }
                }
                [b'\\'] => self.at += 1,
                _ => {
                    self.at += 1;
                    return Ok(text);
                }
            }
        }
    }

    /// Returns the number of `=` signs if a long bracket opens here.
    fn long_level(&self) -> Option<usize> {
        let rest = self.here().strip_prefix(b"[")?;
        let level = rest.iter().take_while(|byte| **byte == b'=').count();
        (rest.get(level) == Some(&b'[')).then_some(level)
    }

    fn long(&mut self, what: &str) -> Syntax<Vec<u8>> {
        let from = self.at;
        let level = self.long_level().unwrap_or(0);
        let end = [&b"]"[..], &vec![b'='; level], b"]"].concat();
        self.at += level + 2;
        if let [b'\n' | b'\r', ..] = self.here() {
            self.skip_line_end();
        }
        let mut text = vec![];
        loop {
            text.extend(self.take_while(|byte| !matches!(byte, b']' | b'\n' | b'\r')));
            match self.here() {
                [] => return Err(self.error_since(&format!("unfinished long {what}"), from)),
                here if here.starts_with(&end) => {
                    self.at += end.len();
                    return Ok(text);
                }
                [b']', ..] => {
                    self.at += 1;
                    text.push(b']');
                }
                _ => {
                    self.skip_line_end();
                    text.push(b'\n');
                }
            }
        }
    }
}
