//! The words, tags and numbers of one field. A column finds the documents of a value, and the values of a document.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, RangeInclusive},
    sync::Arc,
};

use roaring::RoaringBitmap;
use rust_stemmers::Algorithm;
use smallvec::SmallVec;

use crate::text::{Pattern, fits_wildcard, nearness, stem};

/// The memory of a word in the dictionary without its text, of one use of it, and of a number.
const TERM_BYTES: u64 = 112;
const USE_BYTES: u64 = 6;
const NUMBER_BYTES: u64 = 28;

/// It stands between the texts of one field, so that no phrase spans two.
pub(crate) const GAP: u32 = u32::MAX;

/// A document's place in a column, which grows as needed.
pub(crate) fn at<T: Default>(column: &mut Vec<T>, id: u32) -> &mut T {
    column.resize_with(column.len().max(id as usize + 1), T::default);
    &mut column[id as usize]
}

/// The documents that have a term. Most terms have one.
enum Postings {
    One(u32),
    Many(RoaringBitmap),
}

/// The words of a text field, or the tags of a tag field.
#[derive(Default)]
pub(crate) struct Terms {
    stemmer: Option<Algorithm>,
    numbers: BTreeMap<Arc<[u8]>, u32>,
    terms: Vec<Option<(Arc<[u8]>, Postings)>>,
    free: Vec<u32>,
    /// The terms that differ from their stem, behind that.
    stems: BTreeSet<(Vec<u8>, u32)>,
    of_document: Vec<SmallVec<u32, 4>>,
    /// The memory of the dictionary.
    pub(crate) bytes: u64,
    /// The sum of the documents' lengths.
    pub(crate) length: u64,
}

impl Terms {
    pub(crate) fn new(stemmer: Option<Algorithm>) -> Terms {
        Terms { stemmer, ..Terms::default() }
    }

    fn other_stem(&self, term: &[u8]) -> Option<Vec<u8>> {
        Some(stem(self.stemmer?, term)).filter(|stem| stem != term)
    }

    /// Adds the next term of a document, or a [`GAP`]. Returns the memory that this use takes.
    pub(crate) fn add(&mut self, id: u32, term: Option<&[u8]>) -> u64 {
        let number = term.map_or(GAP, |term| self.post(id, term));
        at(&mut self.of_document, id).push(number);
        self.length += 1;
        USE_BYTES
    }

    fn post(&mut self, id: u32, term: &[u8]) -> u32 {
        if let Some(&number) = self.numbers.get(term) {
            match &mut self.terms[number as usize] {
                Some((_, Postings::Many(ids))) => _ = ids.insert(id),
                Some((_, postings)) => {
                    if let Postings::One(only) = *postings
                        && only != id
                    {
                        *postings = Postings::Many([only, id].into());
                    }
                }
                None => {}
            }
            return number;
        }
        let (number, text) =
            (self.free.pop().unwrap_or(self.terms.len() as u32), Arc::<[u8]>::from(term));
        *at(&mut self.terms, number) = Some((text.clone(), Postings::One(id)));
        self.stems.extend(self.other_stem(term).map(|stem| (stem, number)));
        self.numbers.insert(text, number);
        self.bytes += TERM_BYTES + term.len() as u64;
        number
    }

    pub(crate) fn remove(&mut self, id: u32) {
        let numbers = self.of_document.get_mut(id as usize).map(std::mem::take).unwrap_or_default();
        self.length -= numbers.len() as u64;
        for number in numbers {
            let is_last = |(_, postings): &mut (_, Postings)| match postings {
                Postings::One(_) => true,
                Postings::Many(ids) => ids.remove(id) && ids.is_empty(),
            };
            let Some((text, _)) =
                self.terms.get_mut(number as usize).and_then(|it| it.take_if(is_last))
            else {
                continue;
            };
            self.other_stem(&text)
                .into_iter()
                .for_each(|stem| _ = self.stems.remove(&(stem, number)));
            self.numbers.remove(&text);
            self.free.push(number);
            self.bytes -= TERM_BYTES + text.len() as u64;
        }
    }

    /// A document's terms, in order.
    pub(crate) fn of(&self, id: u32) -> &[u32] {
        self.of_document.get(id as usize).map_or(&[], |it| it)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&[u8], u32)> {
        self.numbers.iter().map(|(text, number)| (&text[..], *number))
    }

    /// The terms that a pattern matches, in the order of their numbers.
    pub(crate) fn matching(&self, pattern: &Pattern) -> Vec<u32> {
        let scan = |fits: &mut dyn FnMut(&[u8]) -> bool| {
            self.all().filter(|it| fits(it.0)).map(|it| it.1).collect()
        };
        let exact = |term: &[u8]| self.numbers.get(term).copied();
        let mut found: Vec<u32> = match (pattern, self.stemmer) {
            (Pattern::Word(word), Some(stemmer)) => {
                let stem = stem(stemmer, word);
                let forms =
                    self.stems.range((stem.clone(), 0)..=(stem.clone(), GAP)).map(|it| it.1);
                forms.chain(exact(&stem)).chain(exact(word)).collect()
            }
            (Pattern::Word(term) | Pattern::Exact(term), _) => exact(term).into_iter().collect(),
            (Pattern::Prefix(start), _) => {
                let later =
                    self.numbers.range::<[u8], _>((Bound::Included(&start[..]), Bound::Unbounded));
                later.take_while(|it| it.0.starts_with(start)).map(|it| *it.1).collect()
            }
            (Pattern::Wildcard(pattern), _) => scan(&mut |term| fits_wildcard(pattern, term)),
            (Pattern::Fuzzy(word, most), _) => scan(&mut nearness(word, *most)),
        };
        found.sort_unstable();
        found.dedup();
        found
    }

    fn postings(&self, numbers: &[u32]) -> impl Iterator<Item = &Postings> {
        numbers.iter().filter_map(|number| Some(&self.terms[*number as usize].as_ref()?.1))
    }

    /// At least the number of documents that have one of these terms.
    pub(crate) fn count(&self, numbers: &[u32]) -> u64 {
        self.postings(numbers)
            .map(|it| if let Postings::Many(ids) = it { ids.len() } else { 1 })
            .sum()
    }

    /// The documents that have one of these terms.
    pub(crate) fn find(&self, numbers: &[u32], within: Option<&RoaringBitmap>) -> RoaringBitmap {
        use roaring::MultiOps;
        if let Some(few) = within.filter(|it| it.len() < numbers.len() as u64) {
            let has_one =
                |id: &u32| self.of(*id).iter().any(|it| numbers.binary_search(it).is_ok());
            return few.iter().filter(has_one).collect();
        }
        let (mut single, mut many) = (vec![], vec![]);
        self.postings(numbers).for_each(|postings| match postings {
            Postings::One(id) => single.push(*id),
            Postings::Many(ids) => many.push(ids),
        });
        let single = sorted(single);
        let all = many.into_iter().chain([&single]);
        match within {
            Some(within) => all.map(|ids| ids & within).union(),
            None => all.union(),
        }
    }
}

/// A bitmap is built fastest in order.
pub(crate) fn sorted(mut ids: Vec<u32>) -> RoaringBitmap {
    ids.sort_unstable();
    ids.dedup();
    RoaringBitmap::from_sorted_iter(ids).unwrap_or_default()
}

/// The bits of a number, in its order.
fn ordered(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

/// The values of a number field. A point is a latitude, which is indexed, and then a longitude.
#[derive(Default)]
pub(crate) struct Numbers {
    in_order: BTreeSet<(u64, u32)>,
    of_document: Vec<SmallVec<f64, 2>>,
}

impl Numbers {
    /// Adds a number or a point. Returns the memory that it takes.
    pub(crate) fn add(&mut self, id: u32, value: &[f64]) -> u64 {
        self.in_order.insert((ordered(value[0]), id));
        at(&mut self.of_document, id).extend(value);
        NUMBER_BYTES
    }

    pub(crate) fn remove(&mut self, id: u32) {
        for number in self.of_document.get_mut(id as usize).map(std::mem::take).unwrap_or_default()
        {
            self.in_order.remove(&(ordered(number), id));
        }
    }

    pub(crate) fn of(&self, id: u32) -> &[f64] {
        self.of_document.get(id as usize).map_or(&[], |it| it)
    }

    /// The documents with a value in a range, once for each such value.
    pub(crate) fn between(
        &self,
        range: &RangeInclusive<f64>,
    ) -> impl Iterator<Item = u32> + use<'_> {
        let bounds = (!range.is_empty())
            .then(|| (ordered(*range.start()), 0)..=(ordered(*range.end()), u32::MAX));
        bounds.into_iter().flat_map(|bounds| self.in_order.range(bounds)).map(|it| it.1)
    }
}
