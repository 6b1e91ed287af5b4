//! Parts of the one-line texts of messages.

use std::fmt::Display;

/// Returns the label and the value, or nothing if there is no value.
pub fn labelled(label: &str, value: Option<impl Display>) -> String {
    value.map_or_else(String::new, |value| format!("{label}{value}"))
}

/// Returns the items, each after a space.
pub fn spaced(items: impl IntoIterator<Item: Display>) -> String {
    items.into_iter().map(|item| format!(" {item}")).collect()
}

/// Returns the first few items, each after a space, and the number of the others.
pub fn abridged(mut items: impl ExactSizeIterator<Item: Display>) -> String {
    let first = spaced(items.by_ref().take(4));
    match items.len() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
