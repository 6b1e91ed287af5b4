//! Terminal output: lines, tables, bytes and colours.

use std::borrow::Cow;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use serde_json::{Value, json};

/// Whether standard output carries a file's content.
static IS_RESERVED: AtomicBool = AtomicBool::new(false);

/// Sends all later lines to standard error.
pub(crate) fn reserve_stdout() {
    IS_RESERVED.store(true, Relaxed);
}

/// Whether a terminal may obey this character, or reorder the line for it, although JSON leaves it as it is.
fn is_hidden(c: char) -> bool {
    matches!(c, '\u{7f}'..='\u{9f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes the chosen characters as JSON does.
fn escaped(text: &str, is_chosen: fn(char) -> bool) -> Cow<'_, str> {
    let escape = |c| if is_chosen(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() };
    if text.contains(is_chosen) { text.chars().map(escape).collect() } else { text.into() }
}

/// Makes a message harmless for a terminal. It may repeat a key or a reply.
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, |c| is_hidden(c) || c.is_control() && !matches!(c, '\n' | '\t'))
}

/// Quotes a word, so that a command with it can be pasted into a shell.
pub fn quoted(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| word.into(), Into::into)
}

/// Writes one whole line to standard output, unless that is reserved, and flushes it.
pub fn say(line: &str) -> io::Result<()> {
    say_styled(&printable(line))
}

/// Like [`say`], but keeps escape sequences. The caller must have made users' text [`printable`].
pub fn say_styled(line: &str) -> io::Result<()> {
    let line = escaped(line, is_hidden);
    let write = |out: &mut dyn Write| writeln!(out, "{line}").and_then(|()| out.flush());
    match IS_RESERVED.load(Relaxed) {
        true => write(&mut io::stderr().lock()),
        false => write(&mut io::stdout().lock()),
    }
}

/// Bytes in JSON, as in histories: text when they are UTF-8, otherwise `{"hex": "00ff"}`.
pub fn bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            json!({ "hex": hex })
        }
    }
}

/// Whether standard output is a terminal that shows colours.
pub fn colours() -> bool {
    io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

/// Formats a table with a header. Columns fit their content, and numbers are right-aligned.
pub fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain([head[column].chars().count()]).max().unwrap_or(0)
    };
    let is_number = |cell: &str| !cell.is_empty() && cell.chars().all(|c| c.is_ascii_digit());
    let head: Vec<String> = head.iter().map(|cell| (*cell).to_string()).collect();
    let mut text = String::new();
    for row in std::iter::once(&head).chain(rows) {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = width(column);
            line += &match is_number(cell) {
                true => format!("{cell:>width$}  "),
                false => format!("{cell:<width$}  "),
            };
        }
        text += line.trim_end();
        text.push('\n');
    }
    text
}

/// Formats a number with thousands separators: 1234567 as 1,234,567.
pub fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = vec![vec!["1".into(), "here".into()], vec!["12".into(), "x".into()]];
        assert_eq!(table(&["n", "where"], &rows), "n   where\n 1  here\n12  x\n");
    }

    #[test]
    fn control_characters_are_escaped_and_other_text_stays() {
        let name = "größe\u{9b}2J\u{7f}\u{202e}\x1b कुंजी";
        let shown = escaped(&bytes(name.as_bytes()).to_string(), is_hidden).into_owned();
        assert_eq!(shown, r#""größe\u009b2J\u007f\u202e\u001b कुंजी""#);
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), name);
        assert_eq!(printable(name), shown.trim_matches('"'));
    }

    #[test]
    fn non_text_bytes_are_shown_in_hex() {
        assert_eq!(bytes(b"a\n").to_string(), r#""a\n""#);
        assert_eq!(bytes(&[0, 255]).to_string(), r#"{"hex":"00ff"}"#);
    }

    #[test]
    fn numbers_are_formatted_with_thousands_separators() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (1234567, "1,234,567")] {
            assert_eq!(thousands(number), text);
        }
    }
}
