//! How clients number the stored databases.
//!
//! `SWAPDB` exchanges two numbers, and touches no key. Checkpoints, moves and loans keep the stored databases, and all groups
//! share the numbering. Only commands, events, fetches and backups translate.
//!
//! Versions are never reused, so a swap gives both databases a *floor* above all versions so far. A key that has not changed
//! since then shows the floor as its version.

use crate::{Database, Entry, Version};

/// The numbers and the floors of the stored databases. Any swap requires feature level 7.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Numbering {
    /// By number. Databases beyond its end have their own numbers.
    stored: Vec<Database>,
    /// By stored database.
    floors: Vec<Version>,
}

impl Numbering {
    /// The stored database that clients know by this number.
    #[inline]
    pub fn stored(&self, number: Database) -> Database {
        self.stored.get(usize::from(number.0)).copied().unwrap_or(number)
    }

    /// The number by which clients know a stored database.
    pub fn number(&self, stored: Database) -> Database {
        self.stored.iter().position(|one| *one == stored).map_or(stored, |at| Database(at as u8))
    }

    /// The version of an entry as clients see it.
    pub fn version(&self, entry: &Entry) -> Version {
        entry.version().max(self.floor(entry.database()))
    }

    #[inline]
    pub(crate) fn floor(&self, stored: Database) -> Version {
        self.floors.get(usize::from(stored.0)).copied().unwrap_or_default()
    }

    /// The same floors, for databases that have their own numbers.
    pub(crate) fn only_floors(&self) -> Numbering {
        Numbering { stored: vec![], floors: self.floors.clone() }
    }

    /// Exchanges two numbers. No stored version is above `highest`.
    pub(crate) fn swap(&mut self, one: Database, other: Database, highest: Version) {
        let floor = self.floors.iter().copied().fold(highest, Version::max).next();
        while self.stored.len() <= one.max(other).0.into() {
            self.stored.push(Database(self.stored.len() as u8));
            self.floors.push(Version(0));
        }
        self.stored.swap(one.0.into(), other.0.into());
        for stored in [self.stored(one), self.stored(other)] {
            self.floors[usize::from(stored.0)] = floor;
        }
    }

    /// For each number, its stored database and that one's floor. It is empty before the first swap.
    pub(crate) fn to_text(&self) -> String {
        Vec::from_iter(self.stored.iter().map(|it| format!("{}:{}", it.0, self.floor(*it).0)))
            .join(" ")
    }

    pub(crate) fn from_text(text: &str) -> Option<Numbering> {
        let pairs = text.split(' ').map(|pair| {
            let (stored, floor) = pair.split_once(':')?;
            Some((Database(stored.parse().ok()?), Version(floor.parse().ok()?)))
        });
        let mut pairs: Vec<(Database, Version)> = pairs.collect::<Option<_>>()?;
        let stored = pairs.iter().map(|(stored, _)| *stored).collect();
        pairs.sort_unstable();
        let has_each_once =
            pairs.iter().zip(0..).all(|((stored, _), at)| usize::from(stored.0) == at);
        has_each_once.then(|| Numbering { stored, floors: pairs.iter().map(|it| it.1).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbering_round_trips_through_its_text_and_refuses_a_database_twice() {
        let mut numbering = Numbering::default();
        numbering.swap(Database(0), Database(2), Version(7));
        numbering.swap(Database(255), Database(0), Version(3));
        assert_eq!(numbering.stored(Database(255)), Database(2));
        assert_eq!(numbering.number(Database(255)), Database(0));
        let floors = [0, 1, 2].map(|stored| numbering.floor(Database(stored)).0);
        assert_eq!(floors, [8, 0, 9]);
        assert_eq!(Numbering::from_text(&numbering.to_text()), Some(numbering));
        for wrong in ["", "1:5", "0:1 0:1", "0", "0:x"] {
            assert_eq!(Numbering::from_text(wrong), None, "{wrong}");
        }
    }
}
