//! Groups keys so that the replies for a group are of bounded size.

use std::collections::{BTreeSet, VecDeque, btree_set};

use super::{
    batch::{BYTES_MAX, Key},
    error::Stop,
    source::{PAGE, Query, Source},
};

/// The assumed size of a key at a server that refuses MEMORY USAGE.
const UNKNOWN_BYTES: usize = 16 * 1024;

/// Keys that are yet to be read. They may be all that changed during a load, so pages are made one at a time.
pub(super) struct Pages {
    /// The next keys, with their sizes. There are at most [`PAGE`].
    measured: VecDeque<(Key, Option<usize>)>,
    rest: btree_set::IntoIter<Key>,
}

impl Pages {
    pub(super) fn new(keys: BTreeSet<Key>) -> Pages {
        Pages { measured: VecDeque::new(), rest: keys.into_iter() }
    }

    /// The next keys, each with its `query`.
    pub(super) fn next_page(
        &mut self,
        source: &mut Source,
        query: impl Fn(&Key) -> Query,
    ) -> Result<Option<Vec<(Key, Query)>>, Stop> {
        let keys = self.next_keys(|keys| source.sizes(keys))?;
        let with_query = |key| {
            let query = query(&key);
            (key, query)
        };
        Ok((!keys.is_empty()).then(|| keys.into_iter().map(with_query).collect()))
    }

    fn next_keys<E>(
        &mut self,
        sizes: impl FnOnce(&[Key]) -> Result<Vec<Option<usize>>, E>,
    ) -> Result<Vec<Key>, E> {
        if self.measured.is_empty() && self.rest.len() > 0 {
            let keys: Vec<Key> = self.rest.by_ref().take(PAGE).collect();
            let sizes = sizes(&keys)?;
            self.measured = keys.into_iter().zip(sizes).collect();
        }
        let mut bytes = 0;
        let fitting = self.measured.iter().enumerate().take_while(|(place, (_, size))| {
            bytes += size.unwrap_or(UNKNOWN_BYTES);
            *place == 0 || bytes <= BYTES_MAX
        });
        let count = fitting.count();
        Ok(self.measured.drain(..count).map(|(key, _)| key).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use quorate_kvserver::Database;

    use super::*;

    /// For each page of keys with these sizes: its length, and how many sizes were asked for until then.
    fn pages(sizes: &[Option<usize>]) -> Vec<(usize, usize)> {
        let key = |number| (Database::FIRST, format!("{number:05}").into());
        let keys: Vec<Key> = (0..sizes.len()).map(key).collect();
        let mut pages = Pages::new(keys.iter().cloned().collect());
        let (mut all, mut seen, mut asked) = (vec![], vec![], 0);
        loop {
            let Ok(page) = pages.next_keys(|keys| {
                asked += keys.len();
                Ok::<_, Infallible>(sizes[asked - keys.len()..asked].to_vec())
            });
            if page.is_empty() {
                assert_eq!(seen, keys);
                return all;
            }
            all.push((page.len(), asked));
            seen.extend(page);
        }
    }

    #[test]
    fn keys_are_measured_only_when_their_page_is_due() {
        assert_eq!(pages(&vec![Some(10); 2001]), [(1000, 1000), (1000, 2000), (1, 2001)]);
    }

    #[test]
    fn page_exceeds_its_bound_only_with_a_single_key() {
        let half = BYTES_MAX / 2;
        assert_eq!(
            pages(&[half, half, 1, 4 * half, 1].map(Some)),
            [(2, 5), (1, 5), (1, 5), (1, 5)]
        );
    }

    #[test]
    fn keys_of_unknown_size_make_shorter_pages() {
        assert_eq!(pages(&[None; 300]), [(256, 300), (44, 300)]);
    }
}
