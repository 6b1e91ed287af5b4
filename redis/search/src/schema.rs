//! The definition of an index: the grammar of `FT.CREATE`.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_json::Path;
use rust_stemmers::Algorithm;

use crate::{
    Error,
    arguments::Arguments,
    error::{check, shown},
    expression::Expression,
    limits::FIELDS_MAX,
    text::{LANGUAGES, STOPWORDS, folded},
    vectors::VectorShape,
};

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    /// With its weight.
    Text(f64),
    /// With its separator.
    Tag(Option<u8>),
    Number,
    Point,
    Vector(VectorShape),
    /// It is accepted, and queries on it are refused.
    Shape,
}

/// The options of fields, in the order of `FT.INFO`.
pub(crate) const FLAGS: [&str; 9] = [
    "CASESENSITIVE",
    "SORTABLE",
    "UNF",
    "NOSTEM",
    "NOINDEX",
    "WITHSUFFIXTRIE",
    "INDEXEMPTY",
    "INDEXMISSING",
    "PHONETIC",
];

/// Where a value stands in a document: the name of a hash's field, or a path.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) text: Bytes,
    pub(crate) path: Option<Path>,
}

impl Place {
    pub(crate) fn new(text: &Bytes, is_json: bool) -> Result<Place, Error> {
        let path =
            is_json.then(|| Path::parse(text)).transpose().map_err(|_| Error::Path(shown(text)))?;
        Ok(Place { text: text.clone(), path })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Field {
    pub(crate) place: Place,
    pub(crate) name: Bytes,
    pub(crate) kind: Kind,
    flags: Vec<&'static str>,
}

impl Field {
    /// Whether it has one of the [`FLAGS`].
    pub(crate) fn has(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    fn parse(args: &mut Arguments<'_>, is_json: bool) -> Result<Field, Error> {
        let place = Place::new(args.word()?, is_json)?;
        let name = args.alias()?.unwrap_or(&place.text).clone();
        let mut kind = match args.keyword().unwrap_or_default().as_str() {
            "TEXT" => Kind::Text(1.0),
            "TAG" => Kind::Tag((!is_json).then_some(b',')),
            "NUMERIC" => Kind::Number,
            "GEO" => Kind::Point,
            "VECTOR" => Kind::Vector(VectorShape::parse(args)?),
            "GEOSHAPE" => {
                _ = args.takes("FLAT") || args.takes("SPHERICAL");
                Kind::Shape
            }
            _ => return Err(Error::FieldType(shown(&name))),
        };
        let mut flags = vec![];
        loop {
            if matches!(kind, Kind::Text(_)) && args.takes("WEIGHT") {
                let weight = Some(args.number()?).filter(|it| (0.0..f64::INFINITY).contains(it));
                kind = Kind::Text(weight.ok_or_else(|| args.expected("a number from 0"))?);
            } else if matches!(kind, Kind::Tag(_)) && args.takes("SEPARATOR") {
                let [separator] = args.word()?[..] else {
                    return Err(args.expected("a single character"));
                };
                kind = Kind::Tag(Some(separator));
            } else if let Some(flag) = FLAGS.into_iter().find(|flag| args.takes(flag)) {
                if flag == "PHONETIC" {
                    args.choice(&["dm:en", "dm:fr", "dm:pt", "dm:es"].map(|it| (it, ())))?;
                }
                flags.push(flag);
            } else {
                break;
            }
        }
        let is_raw = is_json || flags.contains(&"CASESENSITIVE") || matches!(kind, Kind::Number);
        flags.extend((is_raw && flags.contains(&"SORTABLE")).then_some("UNF"));
        Ok(Field { place, name, kind, flags })
    }
}

/// The definition of an index.
#[derive(Debug)]
pub struct Schema {
    args: Vec<Bytes>,
    pub(crate) is_json: bool,
    prefixes: Vec<Bytes>,
    pub(crate) filter: Option<(Bytes, Expression)>,
    pub(crate) language: (&'static str, Option<Algorithm>),
    pub(crate) language_field: Option<Bytes>,
    pub(crate) score: f64,
    pub(crate) score_field: Option<Place>,
    /// What changes no reply here.
    pub(crate) options: Vec<String>,
    pub(crate) stopwords: BTreeSet<Vec<u8>>,
    pub(crate) has_own_stopwords: bool,
    pub(crate) fields: Vec<Field>,
}

impl PartialEq for Schema {
    fn eq(&self, other: &Schema) -> bool {
        self.args == other.args
    }
}

impl Eq for Schema {}

pub(crate) fn language(
    args: &mut Arguments<'_>,
) -> Result<(&'static str, Option<Algorithm>), Error> {
    args.choice(&LANGUAGES.map(|it| (it.0, it)))
}

impl Schema {
    /// Parses the arguments of `FT.CREATE`, from the name of the index on.
    ///
    /// # Errors
    /// They are invalid, or exceed a limit.
    pub fn parse(args: &[Bytes]) -> Result<Schema, Error> {
        // An argument would keep its whole batch alive.
        let own = Vec::from_iter(args.iter().map(|arg| Bytes::copy_from_slice(arg)));
        let (args, mut score_field) = (&mut Arguments::new("FT.CREATE", &own), None);
        args.word()?;
        let mut schema = Schema {
            args: own.clone(),
            is_json: false,
            prefixes: vec![],
            filter: None,
            language: LANGUAGES[0],
            language_field: None,
            score: 1.0,
            score_field: None,
            options: vec![],
            stopwords: STOPWORDS.split(' ').map(Vec::from).collect(),
            has_own_stopwords: false,
            fields: vec![],
        };
        loop {
            let keyword = args.keyword().ok_or_else(|| args.expected("SCHEMA"))?;
            match keyword.as_str() {
                "SCHEMA" => break,
                "ON" => schema.is_json = args.choice(&[("HASH", false), ("JSON", true)])?,
                "PREFIX" => schema.prefixes.extend_from_slice(args.list()?),
                "FILTER" => {
                    let text = args.word()?;
                    schema.filter =
                        Some((text.clone(), Expression::parse(text, &Default::default())?));
                }
                "LANGUAGE" => schema.language = language(args)?,
                "LANGUAGE_FIELD" => schema.language_field = Some(args.word()?.clone()),
                "SCORE" => {
                    let score = Some(args.number()?).filter(|it| (0.0..=1.0).contains(it));
                    schema.score = score.ok_or_else(|| args.expected("a number from 0 to 1"))?;
                }
                "SCORE_FIELD" => score_field = Some(args.word()?),
                "PAYLOAD_FIELD" | "TEMPORARY" | "INDEXALL" => _ = args.word()?,
                "STOPWORDS" => {
                    schema.stopwords = args.list()?.iter().map(|it| folded(it)).collect();
                    schema.has_own_stopwords = true;
                }
                "NOFIELDS" | "NOFREQS" | "NOOFFSETS" | "MAXTEXTFIELDS" => {
                    schema.options.push(keyword)
                }
                "NOHL" | "SKIPINITIALSCAN" | "ASYNC" => {}
                _ => return Err(Error::Argument(keyword)),
            }
        }
        schema.score_field = score_field.map(|it| Place::new(it, schema.is_json)).transpose()?;
        schema.prefixes.extend(schema.prefixes.is_empty().then(Bytes::new));
        while schema.fields.is_empty() || !args.is_empty() {
            let field = Field::parse(args, schema.is_json)?;
            if schema.field(&field.name).is_some() {
                return Err(Error::DuplicateField(shown(&field.name)));
            }
            schema.fields.push(field);
            check("The number of fields", schema.fields.len(), FIELDS_MAX)?;
        }
        Ok(schema)
    }

    /// The arguments that it was parsed from.
    pub fn arguments(&self) -> &[Bytes] {
        &self.args
    }

    /// The name of the index.
    pub fn name(&self) -> &Bytes {
        &self.args[0]
    }

    /// Whether it indexes JSON documents, or else hashes.
    pub fn is_json(&self) -> bool {
        self.is_json
    }

    /// What its keys begin with.
    pub fn prefixes(&self) -> &[Bytes] {
        &self.prefixes
    }

    /// Whether a key has one of its prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The field with this name, and its number.
    pub(crate) fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| field.name == name)
    }
}
