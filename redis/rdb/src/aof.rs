//! Reads append-only files (AOF). A replication stream has the same format.

use std::{
    io::{BufRead, Read},
    ops::RangeInclusive,
};

use bytes::Bytes;
use quorate_redis::{
    Database, OfflineStore, RedisCall, Value, canonical_i64, commands::message_name,
};

use crate::{
    item::{Error, Item, Problem, Unsupported},
    reader::{Reader, decode_dump},
};

const LINE_BYTES_MAX: u64 = 4096;
/// Redis accepts no larger command from a client.
const COMMAND_BYTES_MAX: u64 = 1 << 30;

/// The latest deadline of a hash field in Redis and in Quorate, as a Unix time in milliseconds.
const FIELD_DEADLINE_MAX: u64 = (1 << 48) - 2;

/// Reads a command, and adds its length to `offset`. Returns `None` at the end of the input.
///
/// # Errors
/// The command is invalid or incomplete. `offset` is then unchanged.
pub fn read_command(
    input: &mut impl BufRead,
    offset: &mut u64,
) -> Result<Option<Vec<Bytes>>, Error> {
    let mut input = input.take(COMMAND_BYTES_MAX);
    let args = read_arguments(&mut input).map_err(|problem| Error { offset: *offset, problem })?;
    *offset += COMMAND_BYTES_MAX - input.limit();
    Ok(args.map(without_trim_limit).map(with_field_deadline_in_range))
}

/// Returns the index of each option of XADD or XTRIM, and then that of the first word after them, if there is one.
fn stream_options(args: &[Bytes]) -> impl Iterator<Item = usize> {
    let is =
        |at: usize, word: &[u8]| args.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word));
    let next = move |&at: &usize| {
        let operands = match &args.get(at).filter(|word| word.len() < 16)?.to_ascii_uppercase()[..]
        {
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => 0,
            b"LIMIT" | b"IDMPAUTO" => 1,
            b"IDMP" => 2,
            b"MAXLEN" | b"MINID" => 1 + usize::from(is(at + 1, b"=") || is(at + 1, b"~")),
            _ => return None,
        };
        Some(at + 1 + operands).filter(|next| *next <= args.len())
    };
    std::iter::successors((is(0, b"XADD") || is(0, b"XTRIM")).then_some(2), next)
}

/// Returns the index of an option of XADD or XTRIM, if all its operands follow.
fn stream_option(args: &[Bytes], wanted: &[u8]) -> Option<usize> {
    let complete = stream_options(args).zip(stream_options(args).skip(1));
    complete.map(|(at, _)| at).find(|at| args[*at].eq_ignore_ascii_case(wanted))
}

/// Redis logs `MAXLEN ~ n LIMIT m` as an exact trim but keeps `LIMIT`, which a client may not send
/// with an exact trim.
fn without_trim_limit(mut args: Vec<Bytes>) -> Vec<Bytes> {
    let trim = stream_option(&args, b"MAXLEN").or_else(|| stream_option(&args, b"MINID"));
    if let Some(at) =
        trim.filter(|at| args[at + 1] == "=").and_then(|_| stream_option(&args, b"LIMIT"))
    {
        args.drain(at..at + 2);
    }
    args
}

/// Valkey allows later deadlines for hash fields. It logs them as Unix times in milliseconds.
fn with_field_deadline_in_range(mut args: Vec<Bytes>) -> Vec<Bytes> {
    let is = |arg: &Bytes, word: &[u8]| arg.eq_ignore_ascii_case(word);
    let at = if is(&args[0], b"HSETEX") || is(&args[0], b"HGETEX") {
        let mut options = args.iter().skip(2).take_while(|arg| !is(arg, b"FIELDS"));
        options.position(|arg| is(arg, b"PXAT")).map(|at| at + 3)
    } else {
        is(&args[0], b"HPEXPIREAT").then_some(2)
    };
    if let Some(time) = at.and_then(|at| args.get_mut(at))
        && unsigned(time).is_some_and(|ms| ms > FIELD_DEADLINE_MAX)
    {
        *time = FIELD_DEADLINE_MAX.to_string().into();
    }
    args
}

/// Redis logs an idempotent XADD with its id, which a client may not send. Returns a plain XADD, and the XIDMPRECORD that
/// completes it. That fails without harm if the entry is trimmed at once. Returns no command for a duplicate, which is
/// logged without an id.
pub fn split_idempotent(args: &[Bytes]) -> Option<Vec<Vec<Bytes>>> {
    let named = stream_option(args, b"IDMP").map(|at| (at, 3));
    let (at, words) = named.or_else(|| stream_option(args, b"IDMPAUTO").map(|at| (at, 2)))?;
    let (id, fields) = args[stream_options(args).last()?..].split_first()?;
    if id == "*" {
        return Some(vec![]);
    }
    let name = if words == 3 { args[at + 2].clone() } else { message_name(fields) };
    let record =
        vec!["XIDMPRECORD".into(), args[1].clone(), args[at + 1].clone(), name, id.clone()];
    Some(vec![[&args[..at], &args[at + words..]].concat(), record])
}

/// Returns the ranges of hash slots that a command empties, as after a migration. Returns `None` for other commands.
pub fn flushed_slots(args: &[Bytes]) -> Option<Vec<RangeInclusive<u16>>> {
    let is =
        |at: usize, word: &[u8]| args.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word));
    let numbers = |from: usize| -> Vec<u16> {
        args.iter().skip(from).map_while(|arg| unsigned(arg)?.try_into().ok()).collect()
    };
    let ends = match () {
        () if is(0, b"TRIMSLOTS") => numbers(3),
        () if is(0, b"SFLUSH") => numbers(1),
        () if is(0, b"CLUSTER") && is(1, b"FLUSHSLOT") => numbers(2).repeat(2),
        () => return None,
    };
    Some(ends.as_chunks::<2>().0.iter().map(|ends| ends[0]..=ends[1]).collect())
}

fn read_arguments(input: &mut impl BufRead) -> Result<Option<Vec<Bytes>>, Problem> {
    // Annotations hold timestamps.
    while input.fill_buf()?.starts_with(b"#") {
        input.skip_until(b'\n')?;
    }
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut args = vec![];
    for _ in 0..read_length(input, b'*')? {
        let length = read_length(input, b'$')?;
        let (mut arg, mut end) = (Vec::with_capacity(length.min(1 << 16) as usize), [0; 2]);
        input.take(length).read_to_end(&mut arg)?;
        input.read_exact(&mut end)?;
        if &end != b"\r\n" {
            return Err(Problem::Invalid("argument"));
        }
        args.push(arg.into());
    }
    if args.is_empty() { Err(Problem::Invalid("command")) } else { Ok(Some(args)) }
}

fn read_length(input: &mut impl BufRead, prefix: u8) -> Result<u64, Problem> {
    let mut line = vec![];
    if input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? < LINE_BYTES_MAX as usize
        && !line.ends_with(b"\n")
    {
        return Err(Problem::Truncated);
    }
    let digits = line.strip_prefix(&[prefix]).and_then(|line| line.strip_suffix(b"\r\n"));
    digits.and_then(unsigned).ok_or(Problem::Invalid("length"))
}

fn unsigned(digits: &[u8]) -> Option<u64> {
    canonical_i64(digits)?.try_into().ok()
}

/// Returns the files that a manifest names, in the order of loading.
///
/// # Errors
/// The number of the first invalid line.
pub fn manifest(text: &str) -> Result<Vec<&str>, usize> {
    let mut files = vec![];
    for (at, line) in text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, rest) =
            line.strip_prefix("file ").and_then(|line| line.rsplit_once(" seq ")).ok_or(at + 1)?;
        let name = name.trim_matches('"');
        match rest.split(' ').skip_while(|word| *word != "type").nth(1) {
            _ if name.contains(['/', '\\']) => return Err(at + 1),
            Some("b") => files.insert(0, name),
            Some("i") => files.push(name),
            Some("h") => {}
            _ => return Err(at + 1),
        }
    }
    Ok(files)
}

/// Replays one file into a store. Calls `omit` for each unsupported item, with its key.
///
/// # Errors
/// The file is damaged. The store then holds all complete commands and transactions before the
/// damage.
pub fn replay(
    mut input: impl BufRead,
    store: &mut OfflineStore,
    omit: &mut dyn FnMut(Unsupported, Option<Bytes>),
) -> Result<(), Error> {
    let mut player = Player { store, omit, database: 0 };
    let mut offset = 0;
    let first = input.fill_buf().map_err(|error| Error { offset, problem: error.into() })?.first();
    if !matches!(first, None | Some(b'*' | b'#')) {
        let mut reader = Reader::new(&mut input)?;
        reader.try_for_each(|item| item.map(|item| player.load(item)))?;
        offset = reader.offset();
        reader.take_indexes().into_iter().for_each(|command| player.execute(command));
    }
    let (mut transaction, mut complete) = (None::<Vec<_>>, offset);
    while let Some(args) = read_command(&mut input, &mut offset)? {
        match (&args[0].to_ascii_lowercase()[..], &mut transaction) {
            (b"multi", None) => transaction = Some(vec![]),
            (b"exec", _) => {
                transaction.take().into_iter().flatten().for_each(|args| player.execute(args))
            }
            (_, Some(queue)) => queue.push(args),
            (_, None) => player.execute(args),
        }
        if transaction.is_none() {
            complete = offset;
        }
    }
    transaction.map_or(Ok(()), |_| Err(Error { offset: complete, problem: Problem::Truncated }))
}

/// The search module logs its commands under names of their own, such as `FT._CREATEIFNX`.
pub fn plain_index_command(mut args: Vec<Bytes>) -> Vec<Bytes> {
    if let Some(rest) = args[0].strip_prefix(b"FT._")
        && let Some(name) = rest.strip_suffix(b"IFNX").or(rest.strip_suffix(b"IFX"))
    {
        args[0] = [b"FT.", name].concat().into();
    }
    args
}

struct Player<'a> {
    store: &'a mut OfflineStore,
    omit: &'a mut dyn FnMut(Unsupported, Option<Bytes>),
    database: u64,
}

impl Player<'_> {
    fn load(&mut self, item: Item) {
        match item {
            Item::Key(record) if self.store.insert(&record) => {}
            Item::Key(record) => (self.omit)(Unsupported::Size, Some(record.key)),
            Item::Library(source) => self.execute(vec!["function".into(), "load".into(), source]),
            Item::Unsupported(why, key) => (self.omit)(why, key),
        }
    }

    fn execute(&mut self, args: Vec<Bytes>) {
        if let Some(ranges) = flushed_slots(&args) {
            return ranges.into_iter().for_each(|slots| self.store.flush_slots(slots));
        }
        if let Some(parts) = split_idempotent(&args) {
            return parts.into_iter().for_each(|args| self.execute(args));
        }
        let call = RedisCall::new(plain_index_command(args));
        let key = call.keys().next().or(call.args.get(1)).cloned();
        let (name, args) = (call.args[0].to_ascii_uppercase(), call.args);
        let result = match (&name[..], Database::numbered(self.database)) {
            (b"SELECT", _) => {
                key.as_deref().and_then(unsigned).map(|number| self.database = number)
            }
            (b"SCRIPT" | b"PUBLISH" | b"CLUSTER", _) => Some(()),
            (b"RESTORE" | b"RESTORE-ASKING", _) => self.restore(&args),
            (_, None) => return (self.omit)(Unsupported::Database(self.database), key),
            (_, Some(database)) => {
                let has_failed = matches!(self.store.execute(database, args), Value::Error(_));
                (!has_failed || name == b"XIDMPRECORD").then_some(())
            }
        };
        if result.is_none() {
            (self.omit)(
                Unsupported::Command(name[..name.len().min(64)].escape_ascii().to_string()),
                key,
            );
        }
    }

    /// Handles RESTORE here, because the store cannot decode the encodings from before Redis 7.0.
    fn restore(&mut self, args: &[Bytes]) -> Option<()> {
        let [_, key, time, payload, options @ ..] = args else { return None };
        self.load(decode_dump(self.database, key.clone(), payload, None).ok()??);
        if time != "0" {
            let is_absolute = options.iter().any(|option| option.eq_ignore_ascii_case(b"ABSTTL"));
            self.execute(vec![
                if is_absolute { "PEXPIREAT" } else { "PEXPIRE" }.into(),
                key.clone(),
                time.clone(),
            ]);
        }
        Some(())
    }
}
