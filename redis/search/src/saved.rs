//! The definitions of indexes in an RDB file, as version 2.10 of Redis' search module writes them. Later versions read that too.

use bytes::Bytes;

use crate::{
    Schema,
    schema::{Field, Kind},
    text::LANGUAGES,
};

/// The id of the module's data: its name `ft_index0`, and the version 23.
pub const SAVED_ID: u64 = 0x7edf_e29d_d7b1_d017;

/// A field of a module's data.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Saved {
    /// An unsigned integer.
    Number(u64),
    /// A double.
    Double(f64),
    /// A string.
    Text(Vec<u8>),
}

/// The bits of a field's options, and of its type.
const OPTIONS: [(&str, u64); 8] = [
    ("SORTABLE", 1),
    ("UNF", 0x20),
    ("NOSTEM", 2),
    ("NOINDEX", 4),
    ("PHONETIC", 8),
    ("WITHSUFFIXTRIE", 0x40),
    ("INDEXEMPTY", 0x100),
    ("INDEXMISSING", 0x200),
];
const TYPES: [&str; 6] = ["TEXT", "NUMERIC", "GEO", "TAG", "VECTOR", "GEOSHAPE"];
const ELEMENTS: [&str; 6] = ["FLOAT32", "FLOAT64", "BFLOAT16", "FLOAT16", "INT8", "UINT8"];
const METRICS: [&str; 3] = ["L2", "IP", "COSINE"];

/// The bits of an index that this code reads.
const HAS_STOPWORDS: u64 = 8;
const HAS_SYNONYMS: u64 = 0x100;

fn name(text: &[u8]) -> Saved {
    Saved::Text([text, b"\0"].concat())
}

fn optional(text: Option<&Bytes>) -> impl Iterator<Item = Saved> {
    [Saved::Number(text.is_some().into())].into_iter().chain(text.map(|it| name(it)))
}

fn place(all: &[&str], word: &str) -> u64 {
    all.iter().position(|it| *it == word).unwrap_or(0) as u64
}

/// `earlier` are the fields before it.
fn put_field(out: &mut Vec<Saved>, field: &Field, earlier: &[Field]) {
    let count =
        |is_counted: &dyn Fn(&&Field) -> bool| earlier.iter().filter(is_counted).count() as u64;
    let has_many = field.place.path.as_ref().is_some_and(|it| !it.is_static());
    let numbers = |all: &[u64]| Vec::from_iter(all.iter().copied().map(Saved::Number));
    let (kind, own) = match &field.kind {
        Kind::Text(weight) => (
            "TEXT",
            vec![
                Saved::Number(count(&|it| matches!(it.kind, Kind::Text(_)))),
                Saved::Double(*weight),
            ],
        ),
        Kind::Number => ("NUMERIC", vec![]),
        Kind::Point => ("GEO", vec![]),
        Kind::Tag(separator) => (
            "TAG",
            vec![
                Saved::Number(6 | u64::from(field.has("CASESENSITIVE"))),
                Saved::Text(vec![separator.unwrap_or(0)]),
            ],
        ),
        Kind::Shape => ("GEOSHAPE", numbers(&[1])),
        Kind::Vector(shape) => {
            let size = (shape.dimensions * shape.element.1) as u64;
            let common = [
                place(&ELEMENTS, shape.element.0),
                shape.dimensions as u64,
                place(&METRICS, shape.metric),
                has_many.into(),
                1024,
            ];
            (
                "VECTOR",
                numbers(&match shape.tuning[..] {
                    [(_, links), (_, candidates)] => {
                        [&[size, 2, 1, 0][..], &common, &[links as u64, candidates as u64, 10]]
                            .concat()
                    }
                    _ => [&[size, 0][..], &common, &[1024]].concat(),
                }),
            )
        }
    };
    let options = OPTIONS.iter().filter(|it| field.has(it.0)).map(|it| it.1).sum();
    let column = if field.has("SORTABLE") { count(&|it| it.has("SORTABLE")) } else { u64::MAX };
    out.push(name(&field.name));
    out.extend(optional(Some(&field.place.text).filter(|it| **it != field.name)));
    out.extend(numbers(&[1 << place(&TYPES, kind), options, column]).into_iter().chain(own));
}

/// Encodes indexes, each with its aliases.
pub fn save(indexes: &[(Schema, Vec<Bytes>)]) -> Vec<Saved> {
    let mut out = vec![Saved::Number(indexes.len() as u64)];
    for (schema, aliases) in indexes {
        let any = |test: &dyn Fn(&Field) -> bool| schema.fields.iter().any(test);
        let flags = [
            (HAS_STOPWORDS, schema.has_own_stopwords),
            (0x80, schema.fields.iter().filter(|it| matches!(it.kind, Kind::Text(_))).count() > 32),
            (0x400, any(&|it| it.has("PHONETIC"))),
            (0x4000, any(&|it| it.name != it.place.text)),
            (0x8000, any(&|it| matches!(it.kind, Kind::Vector(_)))),
            (0x1_0000, any(&|it| it.has("WITHSUFFIXTRIE"))),
            (0x4_0000, any(&|it| matches!(it.kind, Kind::Shape))),
        ];
        // It keeps offsets, fields and frequencies, and has fields that are not empty.
        let flags = 0x8_0053 + flags.iter().filter(|it| it.1).map(|it| it.0).sum::<u64>();
        out.extend([
            name(schema.name()),
            Saved::Number(flags),
            Saved::Number(schema.fields.len() as u64),
        ]);
        schema
            .fields
            .iter()
            .enumerate()
            .for_each(|(at, field)| put_field(&mut out, field, &schema.fields[..at]));
        out.extend([
            name(if schema.is_json { b"JSON" } else { b"HASH" }),
            Saved::Number(schema.prefixes().len() as u64),
        ]);
        out.extend(schema.prefixes().iter().map(|it| name(it)));
        let texts = [
            schema.filter.as_ref().map(|it| &it.0),
            schema.language_field.as_ref(),
            schema.score_field.as_ref().map(|it| &it.text),
            None,
        ];
        out.extend(texts.into_iter().flat_map(optional));
        out.extend([
            Saved::Double(schema.score),
            Saved::Number(place(&LANGUAGES.map(|it| it.0), schema.language.0)),
        ]);
        if schema.has_own_stopwords {
            out.push(Saved::Number(schema.stopwords.len() as u64));
            out.extend(schema.stopwords.iter().cloned().map(Saved::Text));
        }
        // It never expires.
        out.extend([Saved::Number(0), Saved::Number(aliases.len() as u64)]);
        out.extend(aliases.iter().map(|it| name(it)));
    }
    out
}

struct Loader<'a>(std::slice::Iter<'a, Saved>);

impl Loader<'_> {
    fn number(&mut self) -> Option<u64> {
        if let Saved::Number(number) = self.0.next()? { Some(*number) } else { None }
    }

    /// A number or a string, as an argument.
    fn word(&mut self) -> Option<Bytes> {
        Some(match self.0.next()? {
            Saved::Number(number) => number.to_string().into(),
            Saved::Double(number) => number.to_string().into(),
            Saved::Text(text) => Bytes::copy_from_slice(text.strip_suffix(b"\0").unwrap_or(text)),
        })
    }

    fn choice(&mut self, all: &[&'static str]) -> Option<Bytes> {
        all.get(usize::try_from(self.number()?).ok()?).copied().map(Bytes::from)
    }

    fn list(&mut self) -> Option<Vec<Bytes>> {
        (0..self.number()?).map(|_| self.word()).collect()
    }

    fn vector(&mut self) -> Option<Vec<Bytes>> {
        let (_size, is_graph) = (self.number()?, self.number()? == 2);
        is_graph.then(|| self.0.nth(1));
        let (algorithm, count) = if is_graph { ("HNSW", "10") } else { ("FLAT", "6") };
        let mut words =
            vec![algorithm.into(), count.into(), "TYPE".into(), self.choice(&ELEMENTS)?];
        words.extend([
            "DIM".into(),
            self.word()?,
            "DISTANCE_METRIC".into(),
            self.choice(&METRICS)?,
        ]);
        self.0.nth(1)?;
        if is_graph {
            words.extend(["M".into(), self.word()?, "EF_CONSTRUCTION".into(), self.word()?]);
        }
        self.number().map(|_| words)
    }

    fn field(&mut self) -> Option<Vec<Bytes>> {
        let name = self.word()?;
        let mut words =
            if self.number()? == 1 { vec![self.word()?, "AS".into(), name] } else { vec![name] };
        let (kind, options, _column) =
            (*TYPES.get(self.number()?.trailing_zeros() as usize)?, self.number()?, self.number()?);
        words.push(kind.into());
        match kind {
            "TEXT" => words.extend(["WEIGHT".into(), self.number().and_then(|_| self.word())?]),
            "TAG" => {
                let (flags, separator) = (self.number()?, self.word()?);
                words.extend(
                    (!separator.is_empty())
                        .then(|| ["SEPARATOR".into(), separator])
                        .into_iter()
                        .flatten(),
                );
                words.extend((flags & 1 == 1).then(|| "CASESENSITIVE".into()));
            }
            "VECTOR" => words.extend(self.vector()?),
            "GEOSHAPE" => _ = self.number()?,
            _ => {}
        }
        for (option, _) in OPTIONS.into_iter().filter(|it| options & it.1 > 0) {
            words.extend(
                [option]
                    .into_iter()
                    .chain((option == "PHONETIC").then_some("dm:en"))
                    .map(Bytes::from),
            );
        }
        Some(words)
    }

    fn index(&mut self) -> Option<Vec<Vec<Bytes>>> {
        let (name, flags) = (self.word()?, self.number().filter(|it| it & HAS_SYNONYMS == 0)?);
        let fields: Vec<Vec<Bytes>> =
            (0..self.number()?).map(|_| self.field()).collect::<Option<_>>()?;
        let counted = |keyword: &'static str, words: Vec<Bytes>| {
            [vec![keyword.into(), words.len().to_string().into()], words].concat()
        };
        let mut words = vec!["FT.CREATE".into(), name.clone(), "ON".into(), self.word()?];
        words.extend(counted("PREFIX", self.list()?));
        for keyword in ["FILTER", "LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"] {
            if self.number()? == 1 {
                words.extend([keyword.into(), self.word()?]);
            }
        }
        words.extend([
            "SCORE".into(),
            self.word()?,
            "LANGUAGE".into(),
            self.choice(&LANGUAGES.map(|it| it.0))?,
        ]);
        if flags & HAS_STOPWORDS > 0 {
            words.extend(counted("STOPWORDS", self.list()?));
        }
        words.extend(["SCHEMA".into()].into_iter().chain(fields.concat()));
        Schema::parse(&words[1..]).ok()?;
        let aliases = self.number().and_then(|_| self.list())?.into_iter();
        Some(
            [words]
                .into_iter()
                .chain(aliases.map(|it| vec!["FT.ALIASUPDATE".into(), it, name.clone()]))
                .collect(),
        )
    }
}

/// Returns the commands that define the saved indexes and their aliases, or `None` if Quorate cannot have them all.
pub fn load(fields: &[Saved]) -> Option<Vec<Vec<Bytes>>> {
    let mut loader = Loader(fields.iter());
    let all: Vec<_> = (0..loader.number()?).map(|_| loader.index()).collect::<Option<_>>()?;
    loader.0.next().is_none().then(|| all.concat())
}
