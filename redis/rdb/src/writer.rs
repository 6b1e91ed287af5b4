//! Writes a snapshot.

use std::io::{self, Write};

use bytes::{BufMut, Bytes};
use crc::{Digest, Table};
use quorate_redis::{
    Database, Flavor, KeyRecord, Kind, Object,
    commands::rdb::{put_length, put_text},
};

use crate::format::{CHECKSUM, REDIS_5, REDIS_7_0, REDIS_7_4, VALKEY_9, opcode};

/// The lowest RDB version in which [`Writer`] can write this value.
pub fn version_for(object: &Object, flavor: Flavor) -> u16 {
    match (object.first_field_deadline(), flavor) {
        (Some(_), Flavor::Redis74) => REDIS_7_4,
        (_, Flavor::Valkey9) => VALKEY_9,
        _ if object.kind() == Kind::Stream => REDIS_7_0,
        _ => REDIS_5,
    }
}

/// Writes an RDB file. Its methods return the errors of the sink.
pub struct Writer<W> {
    sink: W,
    version: u16,
    checksum: Digest<'static, u64, Table<16>>,
    database: Option<Database>,
}

impl<W: Write> Writer<W> {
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
        let mut writer = Writer { sink, version, checksum: CHECKSUM.digest(), database: None };
        writer.write(&bytes).map(|()| writer)
    }

    /// The oldest server versions that can load the file.
    pub fn needs(&self) -> &'static str {
        match self.version {
            VALKEY_9 => "Valkey 9",
            REDIS_7_4 => "Redis 7.4",
            REDIS_7_0 => "Redis 7.0 or Valkey",
            _ => "Redis 5 or Valkey",
        }
    }

    /// Writes a key.
    pub fn push(&mut self, record: &KeyRecord) -> io::Result<()> {
        let mut head = vec![];
        if self.database.replace(record.database) != Some(record.database) {
            head.push(opcode::SELECT);
            put_length(&mut head, record.database.number().into());
        }
        if let Some(deadline) = record.deadline_ms {
            head.push(opcode::DEADLINE_MS);
            head.put_u64_le(deadline);
        }
        let value = record.object.encode(match self.version {
            VALKEY_9 => Flavor::Valkey9,
            REDIS_7_4 => Flavor::Redis74,
            _ => Flavor::Redis70,
        });
        head.push(value[0]);
        put_text(&mut head, &record.key);
        self.write(&head)?;
        self.write(&value[1..])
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
