//! The commands that read an index. Parsing them needs no schema, so the node that merges their results can do it too.

use bytes::Bytes;
use rust_stemmers::Algorithm;

use crate::{
    Error,
    aggregation::{self, Step, property},
    arguments::Arguments,
    error::check,
    limits::{CLAUSES_MAX, PROPERTIES_MAX, RESULTS_MAX},
    query::{self, Attributes, Parameters, Probe, Query},
    schema::language,
    scoring::{SCORERS, Scorer},
};

#[derive(Clone, Debug)]
pub(crate) enum Purpose {
    Search,
    /// With the properties that the steps read from the documents.
    Aggregate(Vec<Step>, Vec<Bytes>),
    Info,
    Tags(Bytes),
}

/// `FT.SEARCH`, `FT.AGGREGATE`, `FT.INFO` or `FT.TAGVALS`.
#[derive(Clone, Debug)]
pub struct Request {
    pub(crate) purpose: Purpose,
    pub(crate) query: Query,
    pub(crate) nearest: Option<(usize, Probe)>,
    pub(crate) attributes: Attributes,
    pub(crate) keys: Option<Vec<Bytes>>,
    pub(crate) language: Option<(&'static str, Option<Algorithm>)>,
    pub(crate) scorer: Scorer,
    pub(crate) dialect: usize,
    pub(crate) is_verbatim: bool,
    pub(crate) drops_stopwords: bool,
    /// The fields or paths to return, each with its name in the reply. `None` means the whole document.
    pub(crate) loads: Option<Vec<(Bytes, Bytes)>>,
    pub(crate) sort: Option<(Bytes, bool)>,
    pub(crate) skipped: usize,
    pub(crate) count: usize,
    pub(crate) shows_scores: bool,
    pub(crate) shows_sort_keys: bool,
    pub(crate) has_cursor: bool,
}

fn loads(words: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Error> {
    check("The number of returned fields", words.len(), 3 * PROPERTIES_MAX)?;
    let (args, mut loads) = (&mut Arguments::new("RETURN", words), vec![]);
    while !args.is_empty() {
        let source = property(args.word()?);
        loads.push((source.clone(), args.alias()?.cloned().unwrap_or(source)));
    }
    Ok(loads)
}

fn has_words(query: &Query) -> bool {
    match query {
        Query::Word(_) | Query::Phrase(_) => true,
        Query::All(parts) | Query::Any(parts) => parts.iter().any(has_words),
        Query::Optional(inner) | Query::With(_, inner) | Query::In(_, inner) => has_words(inner),
        _ => false,
    }
}

impl Request {
    /// Parses a command: its name, that of the index, and the rest.
    ///
    /// # Errors
    /// It is invalid, exceeds a limit, or asks for what is not supported.
    pub fn parse(command: &[Bytes]) -> Result<Request, Error> {
        let args = &mut Arguments::new("", command);
        let mut request = Request {
            purpose: Purpose::Search,
            query: Query::Everything,
            nearest: None,
            attributes: Attributes::default(),
            keys: None,
            language: None,
            scorer: Scorer::Bm25,
            dialect: 1,
            is_verbatim: false,
            drops_stopwords: true,
            loads: None,
            sort: None,
            skipped: 0,
            count: 10,
            shows_scores: false,
            shows_sort_keys: false,
            has_cursor: false,
        };
        let (name, _index) = (args.keyword().unwrap_or_default(), args.word()?);
        match name.as_str() {
            "FT.INFO" => request.purpose = Purpose::Info,
            "FT.TAGVALS" => request.purpose = Purpose::Tags(args.word()?.clone()),
            _ => request.read_options(args, name == "FT.SEARCH")?,
        }
        Ok(request)
    }

    fn read_options(&mut self, args: &mut Arguments<'_>, is_search: bool) -> Result<(), Error> {
        let (text, mut parameters) = (args.word()?, Parameters::new());
        let (mut steps, mut filters, mut fields, mut has_content) = (vec![], vec![], None, true);
        self.loads = (!is_search).then(Vec::new);
        while let Some(keyword) = args.keyword() {
            match (keyword.as_str(), is_search) {
                ("PARAMS", _) => {
                    let (pairs, []) = args.list()?.as_chunks() else {
                        return Err(args.expected("names and values"));
                    };
                    parameters
                        .extend(pairs.iter().map(|[name, value]| (name.clone(), value.clone())));
                }
                ("DIALECT", _) => {
                    self.dialect = args.choice(&[("1", 1), ("2", 2), ("3", 3), ("4", 4)])?
                }
                ("SCORER", _) => self.scorer = args.choice(&SCORERS)?,
                ("LANGUAGE", _) => self.language = Some(language(args)?),
                ("VERBATIM", _) => self.is_verbatim = true,
                ("NOSTOPWORDS", _) => self.drops_stopwords = false,
                ("SLOP", _) => {
                    self.attributes.slop =
                        Some(args.number()?).filter(|it| *it >= 0.0).map(|it| it as usize)
                }
                ("INORDER", _) => self.attributes.is_in_order = Some(true),
                ("TIMEOUT", _) => _ = args.count()?,
                ("WITHCOUNT" | "WITHOUTCOUNT", _) => {}
                ("WITHSCORES", true) | ("ADDSCORES", false) => self.shows_scores = true,
                ("WITHSORTKEYS", true) => self.shows_sort_keys = true,
                ("NOCONTENT", true) => has_content = false,
                ("RETURN", true) => self.loads = Some(loads(args.list()?)?),
                ("SORTBY", true) => {
                    self.sort =
                        Some((property(args.word()?), !args.takes("ASC") && args.takes("DESC")))
                }
                ("LIMIT", true) => (self.skipped, self.count) = (args.count()?, args.count()?),
                ("INKEYS", true) => self.keys = Some(args.list()?.to_vec()),
                ("INFIELDS", true) => fields = Some(args.list()?.to_vec()),
                ("FILTER", true) => {
                    let (field, range) = (
                        args.word()?,
                        query::bound(args.word()?, false).zip(query::bound(args.word()?, true)),
                    );
                    let (from, to) =
                        range.ok_or_else(|| args.expected("a field and two numbers"))?;
                    filters.push(Query::Range(field.clone(), from..=to));
                }
                ("GEOFILTER", true) => {
                    let circle = query::circle(
                        args.word()?.clone(),
                        [args.word()?, args.word()?, args.word()?, args.word()?],
                    );
                    filters.push(
                        circle.ok_or_else(|| {
                            args.expected("a field, a point, a radius and its unit")
                        })?,
                    );
                }
                ("LOAD", false) if args.takes("*") => self.loads = None,
                ("LOAD", false) => {
                    let more = loads(args.list()?)?;
                    self.loads.iter_mut().for_each(|it| it.extend_from_slice(&more));
                    check(
                        "The number of returned fields",
                        self.loads.as_ref().map_or(0, Vec::len),
                        PROPERTIES_MAX,
                    )?;
                }
                ("WITHCURSOR", false) => {
                    self.has_cursor = true;
                    while args.takes("COUNT") || args.takes("MAXIDLE") {
                        args.count()?;
                    }
                }
                (
                    "HIGHLIGHT" | "SUMMARIZE" | "EXPLAINSCORE" | "WITHPAYLOADS" | "PAYLOAD"
                    | "EXPANDER" | "FORMAT",
                    _,
                ) => {
                    return Err(Error::Unsupported(keyword));
                }
                (_, true) => return Err(Error::Argument(keyword)),
                (_, false) => {
                    steps.push(Step::parse(&keyword, args)?.ok_or(Error::Argument(keyword))?)
                }
            }
        }
        check("LIMIT", self.count, RESULTS_MAX).and(check("OFFSET", self.skipped, RESULTS_MAX))?;
        check("The number of filters", filters.len(), CLAUSES_MAX)?;
        (self.query, self.nearest) = query::parse(text, self.dialect, &parameters)?;
        if let Some(fields) = fields {
            self.query = Query::In(fields, self.query.clone().into());
        }
        if !filters.is_empty() {
            // A query of stopwords matches nothing, also beside a filter.
            let query = Query::Any(vec![self.query.clone(), Query::Not(Query::Everything.into())]);
            self.query = Query::All([query].into_iter().chain(filters).collect());
        }
        self.loads = if has_content { self.loads.take() } else { Some(vec![]) };
        if !is_search {
            let steps =
                steps.into_iter().map(|it| it.with(&parameters)).collect::<Result<Vec<_>, _>>()?;
            let inputs = aggregation::inputs(&steps)?;
            self.purpose = Purpose::Aggregate(steps, inputs);
        }
        Ok(())
    }

    pub(crate) fn uses_scores(&self) -> bool {
        let ranks =
            matches!(self.purpose, Purpose::Search) && self.sort.is_none() && self.count > 0;
        self.shows_scores || ranks
    }

    /// Whether the groups must first add up their [`Statistics`](crate::Statistics).
    pub fn needs_statistics(&self) -> bool {
        self.uses_scores() && has_words(&self.query)
    }

    /// Whether it reads documents or their values, and not only how many there are.
    pub fn reads_documents(&self) -> bool {
        !matches!(self.purpose, Purpose::Info)
    }
}
