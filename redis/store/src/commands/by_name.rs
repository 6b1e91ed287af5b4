//! Fast lookup by name. Each request looks up its command several times.

use std::collections::BTreeMap;

const ROWS: usize = 1024;

/// A case-insensitive hash table. A lookup compares one or two names.
pub struct ByName<T: 'static> {
    /// Sorted by name.
    all: Vec<&'static T>,
    rows: Vec<Vec<Row<T>>>,
}

/// Stores the name in both cases. Clients rarely mix cases, and exact comparison is fast.
struct Row<T: 'static> {
    lower: &'static str,
    upper: String,
    thing: &'static T,
}

/// A case-insensitive hash. Four letters and the length distinguish most names.
fn row_of(name: &[u8]) -> usize {
    let letter = |at: usize| name.get(at).map_or(0, |letter| usize::from(letter | 0x20));
    let (middle, last) = (name.len() / 2, name.len().saturating_sub(1));
    let letters = ((letter(0) * 37 + letter(1)) * 37 + letter(middle)) * 37 + letter(last);
    (letters * 37 + name.len()) % ROWS
}

impl<T> ByName<T> {
    /// Builds the table. For duplicate names, the last entry wins.
    pub fn new(things: impl Iterator<Item = (&'static str, &'static T)>) -> ByName<T> {
        let things: BTreeMap<&'static str, &'static T> = things.collect();
        let mut rows: Vec<Vec<Row<T>>> = (0..ROWS).map(|_| vec![]).collect();
        for (&lower, &thing) in &things {
            let row = Row { lower, upper: lower.to_uppercase(), thing };
            rows[row_of(lower.as_bytes())].push(row);
        }
        ByName { all: things.into_values().collect(), rows }
    }

    /// Returns all entries, sorted by name.
    pub fn all(&self) -> impl ExactSizeIterator<Item = &'static T> {
        self.all.iter().copied()
    }

    /// Looks up `name`, ignoring case.
    pub fn find(&self, name: &[u8]) -> Option<&'static T> {
        let mut row = self.rows[row_of(name)].iter();
        let is_it = |row: &&Row<T>| {
            let (lower, upper) = (row.lower.as_bytes(), row.upper.as_bytes());
            name == upper || name == lower || name.eq_ignore_ascii_case(lower)
        };
        row.find(is_it).map(|row| row.thing)
    }
}

#[cfg(test)]
mod tests {
    use super::super::all;
    use super::*;

    #[test]
    fn command_lookup_compares_at_most_three_names() {
        let names = ByName::new(all().map(|command| (command.name, command)));
        assert_eq!(names.all().len(), all().len());
        for command in all() {
            let (upper, mixed) = (command.name.to_uppercase(), command.name.replace('e', "E"));
            for name in [command.name, &upper, &mixed] {
                let found = names.find(name.as_bytes());
                assert_eq!(found.map(|found| found.name), Some(command.name));
            }
            assert!(names.rows[row_of(upper.as_bytes())].len() <= 3, "{upper}");
        }
        assert!(names.find(b"").is_none() && names.find(b"nothing").is_none());
    }
}
