//! `quorate export`: writes an RDB file for Redis or Valkey, from a running store or a backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufReader, BufWriter, Seek, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use clap::{Args as ClapArgs, ValueEnum};
use quorate_kvserver::{KeyRecord, Object, Server, commands::scripts::portability::try_loading};
use quorate_rdb::{Survey, Writer};
use serde_json::json;

use crate::{
    backup::Nodes,
    clock,
    exit::{Done, Failure, Kind},
    new_file::NewFile,
    output::{self, say, thousands},
    pipe,
    progress::Progress,
    records::{Backup, Found, Part, each_record},
};

#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The file to create, which must not exist; - is standard output
    #[arg(long, value_name = "FILE", default_value = "dump.rdb")]
    out: PathBuf,
    /// Convert this backup instead of reading a running store; - is standard input
    #[arg(long, value_name = "BACKUP", conflicts_with_all = ["node", "debug", "dir"])]
    from: Option<PathBuf>,
    #[command(flatten)]
    nodes: Nodes,
    /// The server that will load the file [default: the oldest Redis that keeps all data]
    #[arg(long = "for", value_name = "SERVER", value_enum)]
    server: Option<ServerName>,
    /// Leave out the function libraries
    #[arg(long)]
    no_functions: bool,
    /// Leave out the definitions of indexes, for a server without search
    #[arg(long)]
    no_indexes: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ServerName {
    /// Hash fields lose their deadlines
    #[value(name = "redis-7.0")]
    Redis70,
    /// Streams forget their idempotent producers
    #[value(name = "redis-7.4")]
    Redis74,
    /// Released entries of streams become pending for a consumer with an empty name
    #[value(name = "redis-8.6")]
    Redis86,
    /// Keeps everything
    #[value(name = "redis-8.8")]
    Redis88,
    /// Only Valkey 9 or newer loads the file; streams are as for redis-7.4
    #[value(name = "valkey-9")]
    Valkey9,
    #[value(name = "valkey-9.0")]
    Valkey90,
    #[value(name = "valkey-9.1")]
    Valkey91,
}

/// Chooses the server. `unusual` is a key that only an exact version can load.
fn server_for(
    name: Option<ServerName>,
    survey: &Survey,
    unusual: Option<&[u8]>,
) -> Result<Server, Failure> {
    if let (None | Some(ServerName::Valkey9), Some(key)) = (name, unusual) {
        let text = format!(
            "stream {} has a field or value of 16,378 or 2,097,146 bytes. Versions of Redis and Valkey lay that out \
             differently, and abort on the wrong layout. Name yours with --for: redis-7.0, redis-7.4, redis-8.6, redis-8.8, \
             valkey-9.0 or valkey-9.1",
            output::bytes(key)
        );
        return Err(Failure::new(Kind::Refused, text));
    }
    Ok(match name {
        None => survey.oldest_server(),
        Some(ServerName::Redis70) => Server::Redis70,
        Some(ServerName::Redis74) => Server::Redis74,
        Some(ServerName::Redis86) => Server::Redis86,
        Some(ServerName::Redis88) => Server::Redis88,
        Some(ServerName::Valkey90) => Server::Valkey90,
        Some(ServerName::Valkey9 | ServerName::Valkey91) => Server::Valkey91,
    })
}

fn check_library(text: &Bytes, server: Server) -> Done {
    let Err(why) = try_loading(text, server) else { return Ok(()) };
    let advice = match try_loading(text, Server::Valkey91) {
        Ok(()) => "Use `redis` for `server` in it, or export --for valkey-9",
        Err(_) => "Move that code into the functions",
    };
    let text = format!("the server would abort, because {why}. {advice}, or add --no-functions");
    Err(Failure::new(Kind::Refused, text))
}

/// Runs `quorate export`.
pub(crate) fn run(args: Args) -> Done {
    let Args { out, from, nodes, server, no_functions, no_indexes, json } = args;
    let (new_file, start) = (NewFile::at(&out)?, clock::now());
    let name = from.as_ref().unwrap_or(&out);
    let backup = Backup::File(match &from {
        Some(path) => pipe::open_seekable(path).map_err(|error| Failure::of_file(path, error))?,
        None => temporary_backup(nodes, &new_file, &out, json)?,
    });
    // The version goes into the header, so find it first. The lowest possible version loads on the
    // most servers.
    let (mut survey, mut unusual) = (Survey::default(), None);
    let mut note = |record: &KeyRecord| {
        survey.add(&record.object);
        if unusual.is_none() && survey.depends_on_padding() {
            unusual = Some(record.key.clone());
        }
    };
    // Streams, strings and hashes with deadlines are encoded as a whole.
    let mut whole = BTreeSet::new();
    let (all, none) = (|_, _: &[u8]| true, |_, _: &[u8]| false);
    let (heading, keys) =
        each_record((&backup, name), (all, none), Progress::new("checked", 0, json), |found| {
            match found {
                Found::Key(record) => note(&record),
                Found::Part(Part { head, pair, .. }) => {
                    whole.extend(
                        Object::elements_of(&pair)
                            .is_none()
                            .then(|| (head.database, head.key.to_vec())),
                    );
                }
            }
            Ok(())
        })?;
    let is_whole = |database, key: &[u8]| whole.contains(&(database, key.to_vec()));
    if !whole.is_empty() {
        each_record(
            (&backup, name),
            (is_whole, all),
            Progress::new("checked", 0, json),
            |found| {
                if let Found::Key(record) = found {
                    note(&record);
                }
                Ok(())
            },
        )?;
    }
    let indexes = Vec::from_iter(backup.decode(name)?.0.settings().users.index_commands());
    let mut collections = OpenCollections { beside: &new_file, open: BTreeMap::new() };
    let server = server_for(server, &survey, unusual.as_deref())?;
    let libraries = if no_functions { &[][..] } else { &heading.libraries };
    libraries.iter().try_for_each(|text| check_library(text, server))?;
    let (needs, bytes) = new_file.write(|file| {
        let unwritten = |error| Failure::of_file(&out, error);
        let mut writer = Writer::for_server(file, server, &survey, libraries).map_err(unwritten)?;
        writer.push_indexes(if no_indexes { &[] } else { &indexes }).map_err(unwritten)?;
        each_record(
            (&backup, name),
            (all, is_whole),
            Progress::new("exported", keys, json),
            |found| {
                match found {
                    Found::Key(record) => writer.push(&record),
                    Found::Part(part) => collections.add(&part, &mut writer),
                }
                .map_err(unwritten)
            },
        )?;
        let needs = writer.needs();
        writer.finish().map(|()| needs).map_err(unwritten)
    })?;
    let (file, seconds) = (out.display().to_string(), start.elapsed().as_secs_f64());
    let only = match (unusual, server.pads()) {
        (None, _) => "",
        (_, true) => ", and must not go to Redis 8.8 or Valkey 9.1",
        (_, false) => ", and must not go to Valkey 9.0",
    };
    let text = match json {
        true => json!({ "file": file, "file_bytes": bytes, "keys": keys, "needs": needs, "seconds": seconds }).to_string(),
        false => format!("{file}: {} keys, {} bytes in {seconds:.1} s. It needs at least {needs}{only}. Start the server with `appendonly no` to load it", thousands(keys), thousands(bytes)),
    };
    say(&text).map_err(|error| {
        Failure::of_file(&out, format!("done, but the result cannot be printed: {error}"))
    })
}

/// The elements of each group's large collection. They wait in a temporary file, since their number has to precede them.
struct OpenCollections<'a> {
    beside: &'a NewFile,
    open: BTreeMap<u32, (File, usize)>,
}

impl OpenCollections<'_> {
    fn add(&mut self, part: &Part<'_>, writer: &mut Writer<impl Write>) -> io::Result<()> {
        let changed = || io::Error::other("the backup has changed meanwhile");
        let (kind, count, elements) = Object::elements_of(&part.pair).ok_or_else(changed)?;
        let (mut file, before) = match self.open.remove(&part.group) {
            Some(open) => open,
            None => (self.beside.temporary()?, 0),
        };
        file.write_all(&elements)?;
        if !part.is_last {
            self.open.insert(part.group, (file, before + count));
            return Ok(());
        }
        file.rewind()?;
        writer.push_elements(
            part.head,
            (kind, before + count),
            BufReader::with_capacity(1 << 20, file),
        )
    }
}

/// Takes a backup into an anonymous temporary file.
fn temporary_backup(
    nodes: Nodes,
    new_file: &NewFile,
    out: &Path,
    json: bool,
) -> Result<File, Failure> {
    let file = new_file.temporary().map_err(|error| Failure::of_file(out, error))?;
    let mut writer = BufWriter::new(&file);
    nodes.save(&mut writer, json)?;
    writer.flush().map_err(|error| Failure::of_file(out, error))?;
    drop(writer);
    Ok(file)
}
