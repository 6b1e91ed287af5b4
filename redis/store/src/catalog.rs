//! The definitions of a store's indexes, and their aliases. They travel with the users, as lines of text.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use quorate_search::Schema;

/// The most indexes and aliases, and the size of their lines. They must fit the first chunk of a shard.
pub(crate) const NAMES_MAX: usize = 4096;
pub(crate) const CATALOG_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Requires feature level 10, unless it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Catalog {
    pub(crate) indexes: BTreeMap<Bytes, Arc<Schema>>,
    /// The index of each alias.
    pub(crate) aliases: BTreeMap<Bytes, Bytes>,
}

/// Any byte but a visible one becomes `%` and two digits.
fn line<'a>(kind: &str, words: impl IntoIterator<Item = &'a Bytes>) -> Bytes {
    let mut line = Vec::from(kind);
    for word in words {
        line.push(b' ');
        word.iter().for_each(|byte| match byte.is_ascii_graphic() && *byte != b'%' {
            true => line.push(*byte),
            false => line.extend(format!("%{byte:02x}").bytes()),
        });
    }
    line.into()
}

fn word(text: &str) -> Option<Bytes> {
    let mut parts = text.split('%');
    let mut word = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        word.push(u8::from_str_radix(digits, 16).ok()?);
        word.extend(rest.bytes());
    }
    Some(word.into())
}

impl Catalog {
    /// The index with this name or alias.
    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<Schema>> {
        self.indexes.get(name).or_else(|| self.indexes.get(self.aliases.get(name)?))
    }

    pub(crate) fn lines(&self) -> impl Iterator<Item = Bytes> {
        let indexes = self.indexes.values().map(|schema| line("index", schema.arguments()));
        indexes.chain(self.aliases.iter().map(|(alias, index)| line("alias", [alias, index])))
    }

    /// Takes a line. Returns `None` if it is not a valid one of these.
    pub(crate) fn read(&mut self, kind: &str, rest: &str) -> Option<()> {
        let words: Vec<Bytes> = rest.split(' ').map(word).collect::<Option<_>>()?;
        match (kind, &words[..]) {
            ("alias", [alias, index]) => _ = self.aliases.insert(alias.clone(), index.clone()),
            ("index", [name, ..]) => {
                _ = self.indexes.insert(name.clone(), Schema::parse(&words).ok()?.into())
            }
            _ => return None,
        }
        Some(())
    }

    /// The commands that make all of it.
    pub(crate) fn commands(&self) -> impl Iterator<Item = Vec<Bytes>> {
        let create = |schema: &Arc<Schema>| [&["FT.CREATE".into()], schema.arguments()].concat();
        let alias = |(alias, index): (&Bytes, &Bytes)| {
            vec!["FT.ALIASUPDATE".into(), alias.clone(), index.clone()]
        };
        self.indexes.values().map(create).chain(self.aliases.iter().map(alias))
    }
}
