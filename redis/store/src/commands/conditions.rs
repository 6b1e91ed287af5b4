//! Conditions on a string's value or digest, for SET and DELEX.

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::{
    arguments::is,
    command::{Run, StoreCommand},
    context::{Answer, Reader, Writer},
    errors,
};
use crate::Value;
use crate::store::Text;

pub(super) const COMMANDS: &[StoreCommand] = &[
    StoreCommand::new("delex", -2, "string", Run::Write(delex))
        .varies(|args| if args.len() > 2 { "RW delete" } else { "RM delete" })
        .flags("write fast")
        .since("8.4.0")
        .level(5)
        .says(
            "key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]",
            "Removes a key, optionally if its value meets a condition",
        ),
    StoreCommand::new("digest", 2, "string", Run::Read(digest))
        .flags("readonly fast")
        .since("8.4.0")
        .level(5)
        .says("key", "Returns the XXH3 digest of a value, for IFDEQ and IFDNE"),
];

const DIGEST_DIGITS: usize = 16;

/// A comparison with the stored value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison {
    is_equal: bool,
    is_of_digest: bool,
}

impl Comparison {
    pub(super) fn named(word: &[u8]) -> Option<Comparison> {
        let place = ["IFNE", "IFEQ", "IFDNE", "IFDEQ"].iter().position(|name| is(word, name))?;
        Some(Comparison { is_equal: place % 2 == 1, is_of_digest: place >= 2 })
    }

    /// An absent key differs from everything.
    pub(super) fn holds(self, stored: Option<&Text>, operand: &[u8]) -> Result<bool, Value> {
        let is_equal = match stored {
            None => false,
            Some(value) if !self.is_of_digest => value.is(operand),
            Some(value) if operand.len() == DIGEST_DIGITS => is(operand, &digest_of(value)),
            Some(_) => return Err(Value::error("ERR must be exactly 16 hexadecimal characters")),
        };
        Ok(is_equal == self.is_equal)
    }
}

fn digest_of(text: &Text) -> String {
    let digest = text.short().map_or_else(
        || {
            let mut hasher = Xxh3Default::new();
            text.visit(0..text.len(), |part| {
                hasher.update(part);
                true
            });
            hasher.digest()
        },
        xxh3_64,
    );
    format!("{digest:0DIGEST_DIGITS$x}")
}

fn digest(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    Ok(reader.string(&args[1])?.map_or(Value::Null, |text| Value::bulk(digest_of(&text))))
}

fn delex(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let holds = match args {
        [_, _] => true,
        [_, key, word, operand] => {
            let not_text = "ERR Key should be of string type if conditions are specified";
            let stored = writer.string(key).map_err(|_| Value::error(not_text))?;
            let Some(stored) = stored else { return Ok(Value::Integer(0)) };
            let unknown = || Value::error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
            Comparison::named(word).ok_or_else(unknown)?.holds(Some(&stored), operand)?
        }
        _ => return Err(errors::wrong_arity("delex")),
    };
    Ok(Value::Integer((holds && writer.remove(&args[1]).is_some()).into()))
}
