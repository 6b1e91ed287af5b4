//! Idempotent producers: XADD's options IDMP and IDMPAUTO, and their settings.

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3Default;

use super::{
    arguments::{integer, is},
    command::StoreCommand,
    context::{Answer, Writer},
    errors,
    streams::{id, now, write},
};
use crate::{
    Value,
    store::{Idempotence, Message, Stream},
};

pub(super) const COMMANDS: &[StoreCommand] = &[
    write("xcfgset", -2, xcfgset).flags("write fast").since("8.6.0").level(5).says(
        "key [IDMP-DURATION duration] [IDMP-MAXSIZE size]",
        "Sets for how many seconds a stream remembers how many messages of each producer",
    ),
    write("xidmprecord", 5, record)
        .flags("write denyoom fast")
        .since("8.6.2")
        .level(5)
        .says("key producer message id", "Remembers an entry as a producer's message"),
];

/// The name that IDMPAUTO gives to a message with these fields and values. It does not depend on their order, and equals
/// Redis', so a producer may repeat a message after an import.
pub fn message_name(parts: &[Bytes]) -> Bytes {
    let (mut sums, mut mixed) = ([0_u64; 2], [0_u64; 2]);
    for pair in parts.as_chunks::<2>().0 {
        let mut hasher = Xxh3Default::new();
        hasher.update(&pair[0]);
        hasher.update(&(pair[0].len() as u64).to_le_bytes());
        hasher.update(&pair[1]);
        let hash = hasher.digest128();
        for (at, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[at] = sums[at].wrapping_add(half);
            mixed[1 - at] ^= half;
        }
    }
    [0, 1].map(|at| (sums[at] ^ mixed[at].rotate_left(1)).to_le_bytes()).concat().into()
}

/// Fails if the notes on a message would be too long.
pub(super) fn check_names(producer: &[u8], name: &[u8]) -> Result<(), Value> {
    errors::check_items(std::iter::once((producer.len() + name.len() + 64) * 2))
}

fn known<'a>(writer: &'a Writer<'_>, key: &[u8]) -> Result<&'a Stream, Value> {
    writer.present(key)?.ok_or_else(|| Value::error("ERR no such key"))
}

fn xcfgset(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    const SETTINGS: [(&str, u64, &str); 2] = [
        ("IDMP-DURATION", Idempotence::SECONDS_MAX, "seconds"),
        ("IDMP-MAXSIZE", Idempotence::MESSAGES_MAX, "entries"),
    ];
    let (old, mut values) = (known(writer, &args[1])?.idempotence(), [None; 2]);
    for pair in args[2..].chunks(2) {
        let at = SETTINGS.iter().position(|(name, ..)| is(&pair[0], name) && pair.len() == 2);
        let at = at.ok_or_else(|| Value::error(errors::SYNTAX))?;
        let (name, most, unit) = SETTINGS[at];
        if values[at].is_some() {
            return Err(Value::error(format!("ERR {name} specified multiple times")));
        }
        let value = u64::try_from(integer(pair, 1)?).ok().filter(|it| (1..=most).contains(it));
        let wrong = || Value::error(format!("ERR {name} must be between 1 and {most} {unit}"));
        values[at] = Some(value.ok_or_else(wrong)?);
    }
    if values == [None; 2] {
        return Err(Value::error("ERR At least one parameter must be specified"));
    }
    let seconds = values[0].unwrap_or(old.seconds);
    let new = Idempotence { seconds, messages_max: values[1].unwrap_or(old.messages_max), ..old };
    if new != old {
        writer.change_unwatched(&args[1], |stream| {
            stream.forget_messages();
            stream.set_idempotence(new);
        })?;
    }
    Ok(Value::OK)
}

fn record(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (key, producer, name) = (&args[1], &args[2], &args[3]);
    let id = id(&args[4], 0)?;
    if let Some(what) =
        [(producer, "producer"), (name, "idempotent")].iter().find(|it| it.0.is_empty())
    {
        return Err(Value::error(format!("ERR {} ID must be non-empty", what.1)));
    }
    check_names(producer, name)?;
    let (stream, now) = (known(writer, key)?, now(writer));
    if !stream.has(id) {
        return Err(Value::error("ERR No such message in stream"));
    }
    match stream.id_of_message(producer, name, now) {
        Some(known) if known == id => {}
        Some(_) => {
            let error = "ERR IID already exists for this producer with a different stream ID";
            return Err(Value::error(error));
        }
        None => {
            let message = Message { producer: producer.to_vec(), name: name.to_vec(), id };
            writer.change_unwatched(key, |stream| stream.remember(&message, now))?;
        }
    }
    Ok(Value::OK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_name_equals_that_of_redis_in_any_order_of_fields() {
        let of_redis = 0x845d09935adce8c49c7b239550de2bcd_u128.to_be_bytes();
        for parts in [["f", "v", "g", "w"], ["g", "w", "f", "v"]] {
            assert_eq!(message_name(&parts.map(Bytes::from)), of_redis[..]);
        }
    }
}
