//! Restores entries from a backup or from another group.

use super::{
    Address, Collection, CollectionPart, Content, Deadline, Entry, Store, fits, part::are_deadlines,
};
use crate::Version;

/// Why an entry was not stored.
pub(crate) enum PutBackError {
    /// An earlier part of the collection is missing.
    NoKey,
    /// The key has another version.
    Version { stored: Version },
    /// The key or the value is too long.
    TooLong,
}

impl Store {
    /// Stores an entry of a backup at its version, if the key is absent.
    pub(crate) fn put_back(
        &mut self,
        address: Address<'_>,
        content: Content<'_>,
        version: Version,
        deadline: Option<Deadline>,
    ) -> Result<Version, PutBackError> {
        if !fits(address.key, content.len()) {
            return Err(PutBackError::TooLong);
        }
        let lost = self.lost_for(address);
        match self.entry(address) {
            None if version == Version(0) => Err(PutBackError::Version { stored: version }),
            None => {
                let version = version.max(lost.next());
                self.remove(address);
                self.restore(Entry::new(address, content, version, deadline));
                self.note_stored(address);
                Ok(version)
            }
            // The restore is being retried. The earlier try stored a higher version if the slot had
            // already deleted a key at `version` or above.
            Some(stored)
                if stored.holds(content)
                    && (self.shown_version(stored) == version
                        || (version..self.shown_version(stored)).contains(&lost)) =>
            {
                Ok(self.shown_version(stored))
            }
            Some(stored) => Err(PutBackError::Version { stored: self.shown_version(stored) }),
        }
    }

    /// Stores a collection part from another group or a backup. The first part creates the key at
    /// `version`, and later parts append. Field deadlines are relative to log time `since`. Returns
    /// `false` if the part is out of order.
    pub fn restore_part(
        &mut self,
        address: Address<'_>,
        part: CollectionPart,
        items: &[u8],
        (version, deadline): (Version, Option<Deadline>),
        since: i64,
    ) -> bool {
        if part.from > 0 {
            let extend = |stored: &mut Collection| stored.extend(part, items, since);
            let extended = self.change_key(self.slot_of(address.key).index(), address, |slot| {
                slot.change_collection(address, |same| same, extend)
            });
            return extended == Some(true);
        }
        let collection = Collection::begin(part, items, since).filter(|_| !self.has(address));
        let Some(collection) = collection else { return false };
        let content = Content::Collection(&triomphe::Arc::new(collection));
        self.restore(Entry::new(address, content, version, deadline));
        true
    }

    /// Like [`Store::put_back`], for part of a collection.
    pub(crate) fn put_back_part(
        &mut self,
        address: Address<'_>,
        part: CollectionPart,
        items: &[u8],
        (version, deadline): (Version, Option<Deadline>),
        since: i64,
    ) -> Result<Version, PutBackError> {
        let lost = self.lost_for(address);
        let refused = |stored: Version| Err(PutBackError::Version { stored });
        match self.entry(address).cloned() {
            // All fields have expired.
            None if are_deadlines(part, items) => Ok(version),
            None if part.from > 0 => Err(PutBackError::NoKey),
            None if version == Version(0) => refused(Version(0)),
            None => {
                let version = version.max(lost.next());
                self.remove(address);
                match self.restore_part(address, part, items, (version, deadline), since) {
                    true => {
                        self.note_stored(address);
                        Ok(version)
                    }
                    false => Err(PutBackError::TooLong),
                }
            }
            Some(stored) => {
                let is_same = self.shown_version(&stored) == version
                    || (version..self.shown_version(&stored)).contains(&lost);
                let Some(collection) = stored.collection().filter(|_| is_same) else {
                    return refused(self.shown_version(&stored));
                };
                if (collection.items().len() as u64) < part.from && !are_deadlines(part, items) {
                    return Err(PutBackError::NoKey);
                }
                let is_there = collection.items().len() as u64 > part.from
                    && collection.part(part.from as usize, items.len(), 0).1.starts_with(items);
                let kept = (version, deadline);
                match is_there || self.restore_part(address, part, items, kept, since) {
                    true => Ok(self.shown_version(&stored)),
                    false => refused(self.shown_version(&stored)),
                }
            }
        }
    }
}
