//! Reads a snapshot, record by record.

use std::io::{self, BufRead, Read};

use bytes::Bytes;
use quorate_redis::{Database, KEY_BYTES_MAX, KeyRecord, Object};
use quorate_search::saved::{self, SAVED_ID, Saved};

use crate::{
    format::{REDIS_2_6, REDIS_8_6, REDIS_8_8, VALKEY_9, kind, opcode},
    input::{Input, module_name},
    item::{ARRAY, Error, Item, Problem, Unsupported},
    old_encodings::modernize,
};

/// Reads an RDB file, and consumes nothing after its end.
pub struct Reader<R> {
    input: Input<R>,
    version: u16,
    database: u64,
    /// The deadline of the next key.
    deadline_ms: Option<i64>,
    has_ended: bool,
    indexes: Vec<Vec<Bytes>>,
}

impl<R: BufRead> Reader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// The input is not an RDB file of a known version.
    pub fn new(source: R) -> Result<Self, Error> {
        let mut input = Input::new(source);
        let version =
            input.array().and_then(version).map_err(|problem| Error { offset: 0, problem })?;
        Ok(Reader {
            input,
            version,
            database: 0,
            deadline_ms: None,
            has_ended: false,
            indexes: vec![],
        })
    }

    /// Takes the commands that define the file's indexes. These precede its first item.
    pub fn take_indexes(&mut self) -> Vec<Vec<Bytes>> {
        std::mem::take(&mut self.indexes)
    }

    /// The number of bytes read.
    pub fn offset(&self) -> u64 {
        self.input.offset()
    }

    /// Whether more data follows the snapshot, as in an AOF with an RDB preamble. Call it after the
    /// last item. Ignores the end marker of 40 hexadecimal digits that a replica may leave.
    ///
    /// # Errors
    /// The input cannot be read.
    pub fn has_sequel(self) -> io::Result<bool> {
        let mut rest = vec![];
        self.input.into_source().take(41).read_to_end(&mut rest)?;
        Ok(!matches!(rest.len(), 0 | 40) || !rest.iter().all(u8::is_ascii_hexdigit))
    }

    fn record(&mut self) -> Result<Option<Item>, Problem> {
        let input = &mut self.input;
        input.capture(&[]);
        match input.byte()? {
            opcode::END => {
                self.has_ended = true;
                // With `rdbchecksum no`, Redis writes zero.
                let valid = [0, input.checksum()];
                if self.version >= REDIS_2_6 && !valid.contains(&u64::from_le_bytes(input.array()?))
                {
                    return Err(Problem::Checksum);
                }
            }
            opcode::SELECT => self.database = input.number()?,
            opcode::DEADLINE_MS => self.deadline_ms = Some(i64::from_le_bytes(input.array()?)),
            opcode::DEADLINE_SECONDS => {
                self.deadline_ms = Some(i64::from(i32::from_le_bytes(input.array()?)) * 1000)
            }
            opcode::AUX => input.skip_pair()?,
            opcode::FREQUENCY => input.skip(1)?,
            opcode::IDLE => input.skip_numbers(1)?,
            opcode::RESIZE => input.skip_numbers(2)?,
            opcode::SLOT_INFO => input.skip_numbers(3)?,
            opcode::SLOT_IMPORT if self.version == VALKEY_9 => {
                input.skip_string()?;
                input.each(|range| range.skip_numbers(2))?;
            }
            opcode::SLOT_IMPORT if self.version >= REDIS_8_6 => {
                return Err(Problem::OpaqueModule("that keeps metadata of keys".into()));
            }
            opcode::MODULE_AUX => {
                // The first field says whether it stands before the keys or behind them.
                let (id, fields) = (input.number()?, input.module_fields()?);
                match (fields.get(1..).unwrap_or_default(), &*module_name(id)) {
                    // The search module has no index, and no dictionary.
                    ([] | [Saved::Number(0)], "ft_index0" | "scdtype00") => {}
                    (fields, _)
                        if id == SAVED_ID
                            && let Some(commands) = saved::load(fields) =>
                    {
                        self.indexes = commands
                    }
                    (_, name) => {
                        return Ok(Some(Item::Unsupported(Unsupported::Module(name.into()), None)));
                    }
                }
            }
            opcode::FUNCTION => {
                let library = input.string()?.map(|source| Item::Library(source.into()));
                return Ok(library.or(Some(Item::Unsupported(Unsupported::Size, None))));
            }
            value_kind => {
                let key = input.string()?.map(Bytes::from);
                return self.value(value_kind, key);
            }
        }
        Ok(None)
    }

    /// Returns `None` for an empty collection, which Redis also ignores.
    fn value(&mut self, value_kind: u8, key: Option<Bytes>) -> Result<Option<Item>, Problem> {
        let deadline_ms = self.deadline_ms.take().map(|ms| ms.max(1).unsigned_abs());
        let unsupported = |why| Ok(Some(Item::Unsupported(why, key.clone())));
        self.input.capture(&[value_kind]);
        match value_kind {
            kind::MODULE_1 => return Err(Problem::OpaqueModule(module_name(self.input.number()?))),
            kind::MODULE_2 => {
                if let Some(name) = self.input.skip_module()? {
                    return unsupported(Unsupported::Module(name));
                }
            }
            kind::ARRAY if self.version == REDIS_8_8 => {
                return self
                    .input
                    .skip_array()
                    .and_then(|()| unsupported(Unsupported::Module(ARRAY.into())));
            }
            _ => self.input.skip_value(value_kind, self.version)?,
        }
        let Some(database) = Database::numbered(self.database) else {
            return unsupported(Unsupported::Database(self.database));
        };
        let fits = key.as_ref().is_some_and(|key| key.len() <= KEY_BYTES_MAX);
        let Some(bytes) = self.input.captured().filter(|_| fits) else {
            return unsupported(Unsupported::Size);
        };
        let bytes = modernize(bytes, self.version).ok_or(Problem::Invalid("value"))?;
        if let [kind::LIST..=kind::ZSET | kind::QUICKLIST_2, 0] = *bytes {
            return Ok(None);
        }
        let object = match Object::decode(&bytes, self.version) {
            // It is nested too deeply.
            None if value_kind == kind::MODULE_2 => return unsupported(Unsupported::Size),
            object => object.ok_or(Problem::Invalid("value"))?,
        };
        Ok(key.map(|key| Item::Key(KeyRecord { database, key, object, deadline_ms })))
    }
}

impl<R: BufRead> Iterator for Reader<R> {
    type Item = Result<Item, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.has_ended {
            let offset = self.offset();
            if let Some(result) = self.record().transpose() {
                self.has_ended |= result.is_err();
                return Some(result.map_err(|problem| Error { offset, problem }));
            }
        }
        None
    }
}

fn version(header: [u8; 9]) -> Result<u16, Problem> {
    let digits = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
    match digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok()) {
        Some(version @ (1..=REDIS_8_8 | VALKEY_9)) => Ok(version),
        Some(version) => Err(Problem::Version(version)),
        None => Err(Problem::Foreign),
    }
}

/// Decodes a reply to DUMP like the key's record in a file. An empty collection gives `None`.
///
/// # Errors
/// The payload is invalid.
pub fn decode_dump(
    database: u64,
    key: Bytes,
    payload: &[u8],
    deadline_ms: Option<i64>,
) -> Result<Option<Item>, Error> {
    let error = |problem| Error { offset: 0, problem };
    let Some(([value_kind, value @ ..], [low, high, ..])) = payload.split_last_chunk::<10>() else {
        return Err(error(Problem::Truncated));
    };
    let version = u16::from_le_bytes([*low, *high]);
    Reader {
        input: Input::new(value),
        version,
        database,
        deadline_ms,
        has_ended: false,
        indexes: vec![],
    }
    .value(*value_kind, Some(key))
    .map_err(error)
}
