//! Writes a snapshot.

use std::io::{self, BufRead, Write};

use bytes::{BufMut, Bytes};
use crc::{Digest, Table};
use quorate_redis::{
    Database, Flavor, KeyRecord, Kind, Object, Server,
    commands::rdb::{put_length, put_text},
};

use quorate_search::{
    Schema,
    saved::{self, SAVED_ID, Saved},
};

use crate::format::{
    CHECKSUM, REDIS_5, REDIS_7_0, REDIS_7_4, REDIS_8_6, REDIS_8_8, VALKEY_9, opcode,
};

/// The lowest RDB version in which [`Writer::new`] can write this value.
pub fn version_for(object: &Object, flavor: Flavor) -> u16 {
    let mut survey = Survey::default();
    survey.add(object);
    survey.version(flavor.into())
}

/// What the values of a file demand of the server that loads it.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    oldest_server: Option<Server>,
    has_streams: bool,
    has_field_deadlines: bool,
    depends_on_padding: bool,
}

impl Survey {
    /// Takes a value into account.
    pub fn add(&mut self, object: &Object) {
        self.oldest_server = self.oldest_server.max(Some(object.oldest_server()));
        self.has_streams |= object.kind() == Kind::Stream;
        self.has_field_deadlines |= object.first_field_deadline().is_some();
        self.depends_on_padding |= object.depends_on_padding();
    }

    /// The oldest Redis that keeps all values whole.
    pub fn oldest_server(&self) -> Server {
        self.oldest_server.unwrap_or(Server::Redis70)
    }

    /// Whether only servers with the same [`Server::pads`] may load the file.
    pub fn depends_on_padding(&self) -> bool {
        self.depends_on_padding
    }

    /// The lowest version that has all that `server` can keep.
    fn version(&self, server: Server) -> u16 {
        match server {
            _ if server.is_valkey() => VALKEY_9,
            // Older servers must refuse a file that is not padded.
            Server::Redis88 if self.depends_on_padding => REDIS_8_8,
            _ => match server.min(self.oldest_server()) {
                Server::Redis88 => REDIS_8_8,
                Server::Redis86 => REDIS_8_6,
                Server::Redis74 if self.has_field_deadlines => REDIS_7_4,
                _ if self.has_streams => REDIS_7_0,
                _ => REDIS_5,
            },
        }
    }
}

/// Writes an RDB file. Its methods return the errors of the sink.
pub struct Writer<W> {
    sink: W,
    version: u16,
    server: Server,
    checksum: Digest<'static, u64, Table<16>>,
    database: Option<Database>,
    /// Whether the file has documents or indexes.
    has_modules: bool,
}

impl<W: Write> Writer<W> {
    /// Writes the header and the libraries of a file with the surveyed values.
    pub fn for_server(
        sink: W,
        server: Server,
        survey: &Survey,
        libraries: &[Bytes],
    ) -> io::Result<Self> {
        let writer = Writer::new(sink, survey.version(server), libraries)?;
        Ok(if server.is_valkey() { Writer { server, ..writer } } else { writer })
    }

    /// Writes the header and the libraries. `version` is the highest [`version_for`] of all values.
    pub fn new(sink: W, version: u16, libraries: &[Bytes]) -> io::Result<Self> {
        let version = version.max(if libraries.is_empty() { REDIS_5 } else { REDIS_7_0 });
        let mut bytes = match version {
            VALKEY_9 => format!("VALKEY{version:03}").into_bytes(),
            _ => format!("REDIS{version:04}").into_bytes(),
        };
        for library in libraries {
            bytes.push(opcode::FUNCTION);
            put_text(&mut bytes, library);
        }
        let server = match version {
            VALKEY_9 => Server::Valkey91,
            REDIS_8_8 => Server::Redis88,
            REDIS_8_6 => Server::Redis86,
            REDIS_7_4 => Server::Redis74,
            _ => Server::Redis70,
        };
        let mut writer = Writer {
            sink,
            version,
            server,
            checksum: CHECKSUM.digest(),
            database: None,
            has_modules: false,
        };
        writer.write(&bytes).map(|()| writer)
    }

    /// The oldest server versions that can load the file.
    pub fn needs(&self) -> &'static str {
        match self.version {
            VALKEY_9 => "Valkey 9",
            REDIS_8_8 => "Redis 8.8",
            REDIS_8_6 => "Redis 8.6",
            _ if self.has_modules => "Redis 8, or Redis Stack 7.4",
            REDIS_7_4 => "Redis 7.4",
            REDIS_7_0 => "Redis 7.0 or Valkey",
            _ => "Redis 5 or Valkey",
        }
    }

    /// Writes the indexes that these commands define. Call it before the first key.
    pub fn push_indexes(&mut self, commands: &[Vec<Bytes>]) -> io::Result<()> {
        let aliases = |schema: &Schema| {
            let own = commands
                .iter()
                .filter(|it| it[0] != "FT.CREATE" && it.get(2) == Some(schema.name()));
            own.map(|it| it[1].clone()).collect()
        };
        let schemas = commands
            .iter()
            .filter(|it| it[0] == "FT.CREATE")
            .filter_map(|it| Schema::parse(&it[1..]).ok());
        let indexes = Vec::from_iter(
            schemas
                .map(|schema| (aliases(&schema), schema))
                .map(|(aliases, schema)| (schema, aliases)),
        );
        if indexes.is_empty() {
            return Ok(());
        }
        self.has_modules = true;
        // The two numbers say that it stands before the keys.
        let mut bytes =
            [&[opcode::MODULE_AUX, 0x81][..], &SAVED_ID.to_be_bytes(), &[2, 1]].concat();
        for field in saved::save(&indexes) {
            match field {
                Saved::Number(number) => {
                    bytes.extend([2, 0x81].into_iter().chain(number.to_be_bytes()))
                }
                Saved::Double(number) => bytes.extend([4].into_iter().chain(number.to_le_bytes())),
                Saved::Text(text) => {
                    bytes.push(5);
                    put_text(&mut bytes, &text);
                }
                _ => {}
            }
        }
        self.write(&bytes).and_then(|()| self.write(&[0]))
    }

    /// Writes a key.
    pub fn push(&mut self, record: &KeyRecord) -> io::Result<()> {
        let value = record.object.encode_for(self.server);
        self.begin(record, value[0])?;
        self.write(&value[1..])
    }

    /// Writes a key that has `count` elements of the type `kind`, in place of the record's value. See [`Object::elements_of`].
    pub fn push_elements(
        &mut self,
        record: &KeyRecord,
        (kind, count): (u8, usize),
        mut elements: impl BufRead,
    ) -> io::Result<()> {
        let mut length = vec![];
        put_length(&mut length, count);
        self.begin(record, kind)?;
        self.write(&length)?;
        while let bytes @ [_, ..] = elements.fill_buf()? {
            let length = self.write(bytes).map(|()| bytes.len())?;
            elements.consume(length);
        }
        Ok(())
    }

    fn begin(&mut self, record: &KeyRecord, kind: u8) -> io::Result<()> {
        const MODULE: u8 = 7;
        self.has_modules |= kind == MODULE;
        let mut head = vec![];
        if self.database.replace(record.database) != Some(record.database) {
            head.push(opcode::SELECT);
            put_length(&mut head, record.database.number().into());
        }
        if let Some(deadline) = record.deadline_ms {
            head.push(opcode::DEADLINE_MS);
            head.put_u64_le(deadline);
        }
        head.push(kind);
        put_text(&mut head, &record.key);
        self.write(&head)
    }

    /// Writes the end and the checksum.
    pub fn finish(mut self) -> io::Result<()> {
        self.write(&[opcode::END])?;
        self.sink.write_all(&self.checksum.finalize().to_le_bytes())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.sink.write_all(bytes)
    }
}
