//! `quorate export`: writes an RDB file for Redis or Valkey, from a running store or a backup.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufWriter, Seek, Write},
    path::{Path, PathBuf},
};

use clap::{Args as ClapArgs, ValueEnum};
use quorate_kvserver::{Database, Flavor, KeyRecord, Object, backup::Heading};
use quorate_rdb::{Writer, version_for};
use serde_json::json;

use crate::{
    backup::{Nodes, decode},
    clock,
    exit::{Done, Failure},
    import::MARKER,
    new_file::NewFile,
    output::{say, thousands},
    pipe,
    progress::Progress,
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
    /// The server that will load the file
    #[arg(long = "for", value_name = "SERVER", value_enum, default_value = "redis-7.4")]
    flavor: Server,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Server {
    /// Hash fields lose their deadlines
    #[value(name = "redis-7.0")]
    Redis70,
    /// Older servers load the file too, unless hash fields have deadlines
    #[value(name = "redis-7.4")]
    Redis74,
    /// Only Valkey 9 or newer loads the file
    #[value(name = "valkey-9")]
    Valkey9,
}

/// Runs `quorate export`.
pub(crate) fn run(args: Args) -> Done {
    let json = args.json;
    export(args).map_err(|failure| failure.in_json(json))
}

fn export(args: Args) -> Done {
    let Args { out, from, nodes, flavor, json } = args;
    let (new_file, start) = (NewFile::at(&out)?, clock::now());
    let name = from.as_ref().unwrap_or(&out);
    let backup = match &from {
        Some(path) => pipe::open_seekable(path).map_err(|error| Failure::of_file(path, error))?,
        None => temporary_backup(nodes, &new_file, &out, json)?,
    };
    let flavor = match flavor {
        Server::Redis74 => Flavor::Redis74,
        Server::Valkey9 => Flavor::Valkey9,
        Server::Redis70 => Flavor::Redis70,
    };
    // The version goes into the header, so find it first. The lowest possible version loads on the
    // most servers.
    let mut version = 0;
    let (heading, keys) =
        each_record(&backup, name, Progress::new("checked", 0, json), |record| {
            version = version.max(version_for(&record.object, flavor));
            Ok(())
        })?;
    let (needs, bytes) = new_file.write(|file| {
        let unwritten = |error| Failure::of_file(&out, error);
        let mut writer = Writer::new(file, version, &heading.libraries).map_err(unwritten)?;
        each_record(&backup, name, Progress::new("exported", keys, json), |record| {
            writer.push(record).map_err(unwritten)
        })?;
        let needs = writer.needs();
        writer.finish().map(|()| needs).map_err(unwritten)
    })?;
    let (file, seconds) = (out.display().to_string(), start.elapsed().as_secs_f64());
    let text = match json {
        true => json!({ "file": file, "file_bytes": bytes, "keys": keys, "needs": needs, "seconds": seconds }).to_string(),
        false => format!("{file}: {} keys, {} bytes in {seconds:.1} s. It needs at least {needs}. Start the server with `appendonly no` to load it", thousands(keys), thousands(bytes)),
    };
    say(&text).map_err(|error| {
        Failure::of_file(&out, format!("done, but the result cannot be printed: {error}"))
    })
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

/// Reads a backup from its start, and joins the parts of each key. Returns the number of keys too.
fn each_record(
    mut backup: &File,
    name: &Path,
    mut progress: Progress,
    mut visit: impl FnMut(&KeyRecord) -> Done,
) -> Result<(Heading, u64), Failure> {
    backup.rewind().map_err(|error| Failure::of_file(name, error))?;
    let (mut decoder, heading) = decode(backup, name)?;
    let (taken_ms, mut keys) = (heading.taken_ms as i64, 0);
    let invalid = || Failure::of_file(name, "the parts of a collection do not fit together");
    // Blocks of different groups alternate, and each group may be in the middle of a key.
    let mut open: BTreeMap<u32, Object> = BTreeMap::new();
    while let Some(block) = decoder.next_block().map_err(|error| Failure::of_file(name, error))? {
        for pair in block.pairs {
            let object = match open.remove(&block.group) {
                Some(object) => object.extend(&pair, taken_ms),
                None => Object::begin(&pair, taken_ms),
            };
            let (object, database) = (object.ok_or_else(invalid)?, pair.extras.database);
            if pair.extras.part.is_some_and(|part| !part.is_last) {
                open.insert(block.group, object);
            } else if (database, &pair.key[..]) != (Database::FIRST, MARKER) {
                let deadline_ms = pair.extras.deadline.map(|at| at.shifted(taken_ms).ms());
                visit(&KeyRecord { database, key: pair.key, object, deadline_ms })?;
                keys += 1;
            }
        }
        progress.at(keys);
    }
    if open.is_empty() { Ok((heading, keys)) } else { Err(invalid()) }
}
