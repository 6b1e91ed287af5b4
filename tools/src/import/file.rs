//! Imports an RDB file, an AOF, or a directory of AOFs. It reads all input before it writes
//! anything.

use std::{
    fs::{self, File},
    io::{self, BufReader, Seek},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use flate2::read::MultiGzDecoder;
use quorate_kvserver::OfflineStore;
use quorate_rdb::{Error, Item, Problem, aof};
use serde_json::json;

use super::{
    Args,
    error::{Done, Fatal},
    hide_cluster,
    load::{Loader, read},
    report::Report,
    target::Target,
};
use crate::{clock, output::thousands, pipe};

pub(super) fn import(args: &Args, target: &mut Target, report: &mut Report) -> Done {
    let path = Path::new(&args.source);
    let files = files(path)?;
    let keys = match &files[..] {
        [(path, file)] => import_snapshot(path, file, args, target, report)?,
        _ => None,
    };
    let keys = keys.map_or_else(|| import_commands(&files, args, target, report), Ok)?;
    if args.check {
        target.check_usable(args.resumes)?;
        let text = format!("{}: the import can begin. Nothing was changed.", path.display());
        report.event("checked", &text, json!({ "keys": keys }));
        return Ok(());
    }
    // The files of a Redis Cluster hold only a part of its keys each, so this one is of a standalone server.
    hide_cluster(target, report);
    target.finish()?;
    report.event(
        "done",
        &format!("{}: {} keys imported", path.display(), thousands(keys)),
        json!({ "keys": keys }),
    );
    Ok(())
}

/// Streams an RDB file. Returns `None` if the file has commands.
fn import_snapshot(
    path: &Path,
    file: &File,
    args: &Args,
    target: &mut Target,
    report: &mut Report,
) -> Result<Option<u64>, Fatal> {
    let Ok(mut reader) = read(file) else { return Ok(None) };
    let (mut items, mut has_omissions, mut progress) = (0, false, report.progress("checked", 0));
    let result = reader.try_for_each(|item| {
        has_omissions |= matches!(item?, Item::Unsupported(..));
        items += 1;
        progress.at(items);
        Ok(())
    });
    drop(progress);
    if let Err(error) = result {
        on_damage(path, error, args.until_damage, report)?;
    } else if reader.has_sequel().map_err(|error| Fatal::of_file(path, error))? {
        return Ok(None);
    }
    let again = || {
        read(file)
            .map(|reader| reader.take(items as usize))
            .map_err(|error| Fatal::of_file(path, error))
    };
    for item in again()?.take_while(|_| has_omissions) {
        if let Ok(Item::Unsupported(why, key)) = item {
            report.omit(why, key);
        }
    }
    report.check_omissions()?;
    if args.check {
        return Ok(Some(items));
    }
    let mut loader = Loader::begin(target, report.progress("imported", items))?;
    for item in again()? {
        loader.push(&item.map_err(|error| Fatal::of_file(path, error))?, target)?;
    }
    let keys = loader.finish(target)?;
    super::indexes::define(target, super::load::saved_indexes(file)).map(|()| Some(keys))
}

/// Replays the files in memory, where no key expires between two commands.
fn import_commands(
    files: &[(PathBuf, File)],
    args: &Args,
    target: &mut Target,
    report: &mut Report,
) -> Result<u64, Fatal> {
    let mut store = OfflineStore::new(clock::wall_ms());
    for (path, file) in files {
        (&*file).rewind().map_err(|error| Fatal::of_file(path, error))?;
        report.event(
            "reading",
            &format!("Reading {}", path.display()),
            json!({ "file": path.display().to_string() }),
        );
        if let Err(error) =
            aof::replay(BufReader::new(file), &mut store, &mut |why, key| report.omit(why, key))
        {
            on_damage(path, error, args.until_damage, report)?;
            break;
        }
    }
    report.check_omissions()?;
    if args.check {
        return Ok(store.key_count());
    }
    let mut loader = Loader::begin(target, report.progress("imported", store.key_count()))?;
    for item in store.libraries().cloned().map(Item::Library).chain(store.records().map(Item::Key))
    {
        loader.push(&item, target)?;
    }
    let keys = loader.finish(target)?;
    super::indexes::define(target, store.index_commands()).map(|()| keys)
}

fn on_damage(path: &Path, error: Error, until_damage: bool, report: &mut Report) -> Done {
    if !error.problem.is_located() {
        return Err(Fatal::of_file(path, error));
    }
    if !until_damage {
        return Err(Fatal::Damaged(path.into(), error));
    }
    let text = format!("{}: {error}; importing what precedes it", path.display());
    report.event(
        "damage",
        &text,
        json!({ "file": path.display().to_string(), "offset": error.offset }),
    );
    Ok(())
}

/// Unpacks a gzipped file into a temporary one.
fn unpacked(file: File) -> io::Result<File> {
    let mut start = [0; 2];
    if file.read_at(&mut start, 0)? < 2 || start != [0x1f, 0x8b] {
        return Ok(file);
    }
    let unpack = || {
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut MultiGzDecoder::new(&file), &mut copy).map(|_| copy)
    };
    unpack()
        .map_err(|error| io::Error::other(format!("it cannot be unpacked into TMPDIR: {error}")))
}

/// Opens all files at once, since a running Redis may replace them.
fn files(path: &Path) -> Result<Vec<(PathBuf, File)>, Fatal> {
    let open = |path: PathBuf| {
        pipe::open_seekable(&path)
            .and_then(unpacked)
            .map_err(|error| Fatal::of_file(&path, error))
            .map(|file| (path, file))
    };
    let is_manifest = |path: &Path| path.extension().is_some_and(|ending| ending == "manifest");
    if path.is_dir() && !pipe::is_standard(path) {
        let entries = fs::read_dir(path).map_err(|error| Fatal::of_file(path, error))?.flatten();
        return match &entries
            .map(|entry| entry.path())
            .filter(|path| is_manifest(path) && path.is_file())
            .collect::<Vec<_>>()[..]
        {
            [manifest] => files(manifest),
            _ => Err(Fatal::NoManifest(path.into())),
        };
    }
    if !is_manifest(path) {
        let (path, file) = open(path.into())?;
        if file.metadata().is_ok_and(|metadata| metadata.len() == 0) {
            return Err(Fatal::of_file(&path, Error { offset: 0, problem: Problem::Truncated }));
        }
        return Ok(vec![(path, file)]);
    }
    let text = fs::read_to_string(path).map_err(|error| Fatal::of_file(path, error))?;
    match aof::manifest(&text) {
        Ok(names) if names.is_empty() => Err(Fatal::EmptyManifest(path.into())),
        Ok(names) => names.into_iter().map(|name| open(path.with_file_name(name))).collect(),
        Err(line) => Err(Fatal::InvalidManifest(path.into(), line)),
    }
}
