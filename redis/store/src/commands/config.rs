//! CONFIG, for the parameters that all nodes share through the log.

use bytes::Bytes;

use super::keys;
use super::{
    arguments::is,
    command::{Run, StoreCommand},
    context::{Answer, Reader, Writer},
    errors, glob,
};
use crate::{
    EvictionPolicy, MemoryLimit, Value,
    users::{CA_HOLDERS, CLUSTER_COMMANDS},
};
use crate::{
    event_classes::EventClasses,
    settings::{NUMBERS, TIMEOUT},
};

/// The Redis names of the parameters.
pub const PARAMETERS: [&str; 2] = ["maxmemory", "maxmemory-policy"];

/// See [`RedisCall::renumber`](crate::RedisCall::renumber). It changes what all groups share. No client can name it.
pub(crate) static RENUMBER: StoreCommand =
    StoreCommand::new("renumber", 3, "server", Run::Write(renumber))
        .keys(0, 0, 0)
        .flags("admin noscript loading stale");

pub(super) const COMMANDS: &[StoreCommand] = &[StoreCommand::new(
    "config",
    -2,
    "server",
    Run::Read(|_, _| Err(errors::wrong_arity("config"))),
)
.keys(0, 0, 0)
.since("2.0.0")
.subcommands(&[
    StoreCommand::new("config|get", -3, "server", Run::Read(get))
        .keys(0, 0, 0)
        .flags("admin noscript loading stale")
        .since("2.0.0")
        .says("pattern...", "Returns the parameters whose names match a pattern"),
    StoreCommand::new("config|set", -4, "server", Run::Write(set))
        .keys(0, 0, 0)
        .flags("admin noscript loading stale")
        .since("2.0.0")
        .says("parameter value...", "Changes parameters"),
])
.says("", "Reads and changes node parameters")];

fn get(reader: &Reader<'_>, args: &[Bytes]) -> Answer {
    let MemoryLimit { bytes, policy } = reader.limit();
    let values = [bytes.to_string(), policy.name().to_string()];
    let all = PARAMETERS.into_iter().zip(values);
    let fits = |name: &str| args[2..].iter().any(|arg| glob::fits(arg, name.as_bytes(), true));
    let found = all.filter(|(name, _)| fits(name));
    Ok(Value::Map(found.map(|(name, value)| (Value::bulk(name), Value::bulk(value))).collect()))
}

fn renumber(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let (one, other) = keys::swapped(writer.store, &args[1..])?;
    match one == other || writer.store.swap_numbers(one, other) {
        true => Ok(Value::OK),
        false => Err(Value::error("TRYAGAIN some groups do not have feature level 7 yet")),
    }
}

fn set(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let has_numbers = writer.store.rules().meters_scripts();
    let (mut limit, mut settings) = (*writer.limit(), writer.store.users().settings.clone());
    for pair in args[2..].chunks(2) {
        let name = String::from_utf8_lossy(&pair[0]).to_lowercase();
        let value = pair.get(1).map_or(&[][..], |value| value);
        match &*name {
            "maxmemory" => limit.bytes = memory(value).ok_or_else(|| failed(&name, NO_MEMORY))?,
            "maxmemory-policy" => {
                let is = |(name, _): &&(&str, _)| value.eq_ignore_ascii_case(name.as_bytes());
                let found = EvictionPolicy::ALL.iter().find(is);
                let (_, policy) = found.ok_or_else(|| failed(&name, &no_policy()))?;
                limit.policy = *policy;
            }
            CLUSTER_COMMANDS if writer.is_redis_8() => {
                if !is(value, "yes") && !is(value, "no") {
                    return Err(failed(&name, "argument must be 'yes' or 'no'"));
                }
                settings.hides_cluster = is(value, "no");
            }
            EventClasses::SETTING if writer.store.rules().knows_connections() => {
                let classes =
                    EventClasses::parse(value).map_err(|why| failed(&name, &why.to_string()))?;
                settings.event_classes = Some(classes);
            }
            CA_HOLDERS if writer.store.rules().lists_ca_holders() => {
                let why = "argument must be a fingerprint and nodes, or a node such as -n3";
                settings.add_ca_holders(value).ok_or_else(|| failed(&name, why))?;
            }
            TIMEOUT if writer.store.rules().knows_connections() => {
                let seconds = crate::canonical_i64(value).and_then(|it| u64::try_from(it).ok());
                let why = "argument couldn't be parsed into an integer";
                settings.idle_s_max = seconds.ok_or_else(|| failed(&name, why))?;
            }
            _ => {
                let at = NUMBERS.iter().position(|it| it.name == name).filter(|_| has_numbers);
                let at =
                    at.ok_or_else(|| Value::error("ERR this parameter is not one of the store"))?;
                // No group knows alone whether a database is empty, so their number only grows.
                let least = if at == 0 { settings.numbers[at] } else { NUMBERS[at].least };
                let most = NUMBERS[at].most;
                let why = || format!("argument must be between {least} and {most} inclusive");
                let number = memory(value).filter(|number| (least..=most).contains(number));
                settings.numbers[at] = number.ok_or_else(|| failed(&name, &why()))?;
            }
        }
    }
    *writer.limit() = limit;
    if settings != writer.store.users().settings {
        writer.store.users_mut().settings = settings;
    }
    Ok(Value::OK)
}

const NO_MEMORY: &str = "argument must be a memory value";

fn no_policy() -> String {
    let names = EvictionPolicy::ALL.map(|(name, _)| name).join(", ");
    format!("argument(s) must be one of the following: {names}")
}

/// Builds the error for a failed CONFIG SET.
pub fn failed(parameter: &str, why: &str) -> Value {
    Value::error(format!(
        "ERR CONFIG SET failed (possibly related to argument '{parameter}') - {why}"
    ))
}

/// Parses a size as Redis does: a number with an optional unit.
fn memory(text: &[u8]) -> Option<u64> {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (number, unit) = text.split_at(digits);
    let unit = match unit.to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    std::str::from_utf8(number).ok()?.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::memory;

    #[test]
    fn memory_sizes_are_parsed_as_in_redis() {
        let known = [("0", 0), ("10kb", 10_240), ("10K", 10_000), ("1Gb", 1 << 30), ("5b", 5)];
        for (text, bytes) in known {
            assert_eq!(memory(text.as_bytes()), Some(bytes), "{text}");
        }
        for text in ["", "-1", "1%", "1.5gb", "kb", "99999999999999999999", "9999999999999999gb"] {
            assert_eq!(memory(text.as_bytes()), None, "{text}");
        }
    }
}
