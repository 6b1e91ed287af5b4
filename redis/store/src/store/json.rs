//! A JSON document, whose items have the layout of [`quorate_json`]. So it is stored, paged and moved like a list.

use std::ops::Range;

use quorate_json::{Document, Edits, Error};
use quorate_protocol::FeatureLevel;

use super::Items;
use crate::legacy::flat_json;

/// A JSON document. Requires feature level 10, and 11 if it is a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Json(pub(crate) Items);

impl quorate_json::Items for Json {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn get(&self, at: usize) -> &[u8] {
        self.0.get(at).unwrap_or_default()
    }

    fn range(&self, range: Range<usize>) -> Box<dyn Iterator<Item = &[u8]> + '_> {
        Box::new(self.0.range(range))
    }

    fn search(&self, key: &[u8]) -> usize {
        self.0.bisect(key)
    }

    fn splice(&mut self, range: Range<usize>, items: &[&[u8]]) {
        self.0.splice(range, items, false);
    }
}

impl Json {
    /// Makes a document of a compact text.
    pub(crate) fn of_text(text: &[u8], level: FeatureLevel) -> Json {
        let mut json = Json::default();
        match level.rules().has_json_trees() {
            true => quorate_json::store(text, &mut json),
            false => flat_json::store(text, &mut json.0),
        }
        json
    }

    pub(crate) fn open(&self) -> Document<'_> {
        Document::of(self)
    }

    /// Its compact text.
    pub(crate) fn text(&self) -> Vec<u8> {
        self.open().root().text().into_owned()
    }

    /// Returns the document that replaces this one with a compact text.
    pub(crate) fn with_text(&self, text: &[u8], level: FeatureLevel) -> Json {
        match level.rules().has_json_trees() {
            true => Json::of_text(text, level),
            false => Json(flat_json::with_text(self.0.clone(), text)),
        }
    }

    /// Returns this document with some changes. Both share what is unchanged.
    pub(crate) fn with_edits(&self, edits: Edits, level: FeatureLevel) -> Result<Json, Error> {
        if let Document::Text(text) = self.open() {
            return Ok(self.with_text(&edits.apply(&text)?, level));
        }
        let mut json = self.clone();
        edits.apply_to_tree(&mut json).map(|()| json)
    }
}
