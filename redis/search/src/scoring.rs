//! How well a document matches the words of a query.

use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::{
    Index,
    plan::{Forms, Plan},
    schema::Kind,
};

/// The usual constants of BM25: how soon repetitions stop counting, and how much a document's length counts.
const SATURATION: f64 = 1.2;
const LENGTH_PART: f64 = 0.75;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scorer {
    Bm25,
    /// Divided by the count of the most frequent word.
    TfIdf,
    TfIdfByLength,
    Frequency,
    Document,
}

pub(crate) const SCORERS: [(&str, Scorer); 6] = [
    ("BM25STD", Scorer::Bm25),
    ("BM25", Scorer::Bm25),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfByLength),
    ("DISMAX", Scorer::Frequency),
    ("DOCSCORE", Scorer::Document),
];

/// The counts on which scores depend. Those of all groups are added up, so that each scores as one group would (INDEX-1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statistics {
    pub(crate) documents: u64,
    /// The words in each field.
    lengths: Vec<u64>,
    /// The documents with each word of the query.
    holders: Vec<u64>,
}

impl Statistics {
    pub(crate) fn of(index: &Index, words: &[(Forms, f64)], hidden: &RoaringBitmap) -> Statistics {
        let documents = index.all.difference_len(hidden);
        let holders = words
            .iter()
            .map(|it| Plan::Terms(it.0.clone()).matches(index, None).difference_len(hidden));
        let lengths = index.columns.iter().zip(&index.schema.fields).map(|(column, field)| {
            match field.kind {
                Kind::Text(_) if !words.is_empty() => {
                    column.terms.length
                        - hidden.iter().map(|id| column.terms.of(id).len() as u64).sum::<u64>()
                }
                _ => 0,
            }
        });
        Statistics { documents, lengths: lengths.collect(), holders: holders.collect() }
    }

    /// Adds those of another group.
    pub fn add(&mut self, other: &Statistics) {
        self.documents += other.documents;
        for (own, more) in
            [(&mut self.lengths, &other.lengths), (&mut self.holders, &other.holders)]
        {
            own.resize(own.len().max(more.len()), 0);
            own.iter_mut().zip(more).for_each(|(own, more)| *own += more);
        }
    }

    /// Returns the function that scores a document.
    pub(crate) fn scorer<'a>(
        &self,
        index: &'a Index,
        words: &'a [(Forms, f64)],
        scorer: Scorer,
    ) -> impl Fn(u32) -> f64 + use<'a> {
        let weight = |at: usize| {
            if let Kind::Text(weight) = index.schema.fields[at].kind { weight } else { 0.0 }
        };
        let fields = Vec::from_iter(
            (0..index.columns.len()).filter(|at| weight(*at) > 0.0 && !words.is_empty()),
        );
        let documents = self.documents.max(1) as f64;
        let mean_length = fields
            .iter()
            .map(|at| weight(*at) * *self.lengths.get(*at).unwrap_or(&0) as f64)
            .sum::<f64>()
            / documents;
        let rarities =
            Vec::from_iter(self.holders.iter().map(|it| *it as f64).map(|holders| match scorer {
                Scorer::Bm25 => libm::log(1.0 + (documents - holders + 0.5) / (holders + 0.5)),
                _ => libm::log2(1.0 + documents / holders.max(1.0)),
            }));
        // A score costs as much as its document has words, however many the query has.
        let mut sought = vec![];
        for (word, (forms, _)) in words.iter().enumerate() {
            for (at, terms) in forms.iter() {
                sought.extend(terms.iter().map(|term| ((*at, *term), word)));
            }
        }
        sought.sort_unstable();
        move |id| {
            let terms = |at: usize| index.columns[at].terms.of(id);
            let length: f64 = fields.iter().map(|at| weight(*at) * terms(*at).len() as f64).sum();
            let most_frequent = |at: &usize| {
                let mut terms = terms(*at).to_vec();
                terms.sort_unstable();
                weight(*at)
                    * terms.chunk_by(PartialEq::eq).map(<[_]>::len).max().unwrap_or(0) as f64
            };
            let divisor = if scorer == Scorer::TfIdf {
                fields.iter().map(most_frequent).fold(0.0, f64::max)
            } else {
                length
            };
            let mut used = SmallVec::<(usize, usize), 8>::new();
            for key in fields.iter().flat_map(|at| terms(*at).iter().map(move |term| (*at, *term)))
            {
                let later = &sought[sought.partition_point(|it| it.0 < key)..];
                used.extend(later.iter().take_while(|it| it.0 == key).map(|it| (it.1, key.0)));
            }
            used.sort_unstable();
            let scores = used.chunk_by(|one, other| one.0 == other.0).map(|all| {
                let (boost, rarity) = (words[all[0].0].1, rarities.get(all[0].0).unwrap_or(&0.0));
                let uses: f64 = all.iter().map(|it| weight(it.1)).sum();
                let damping = SATURATION * (1.0 - LENGTH_PART + LENGTH_PART * length / mean_length);
                boost
                    * match scorer {
                        Scorer::Bm25 => rarity * uses * (SATURATION + 1.0) / (uses + damping),
                        Scorer::Frequency => uses,
                        _ => rarity * uses / divisor,
                    }
            });
            let sum =
                if words.is_empty() || scorer == Scorer::Document { 1.0 } else { scores.sum() };
            Some(sum * index.versions[id as usize].score + 0.0)
                .filter(|it| !it.is_nan())
                .unwrap_or(0.0)
        }
    }
}
