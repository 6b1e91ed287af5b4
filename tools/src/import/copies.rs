//! Copies single keys and the functions from the source to the store.

use quorate_kvserver::{KEY_BYTES_MAX, KeyRecord};
use quorate_rdb::Item;

use super::{
    batch::{Batch, Key, Mode},
    error::Stop,
    replies::bytes,
    report::Report,
    source::{Query, Source},
    target::Target,
};

/// Stores the present values of some keys, and removes those that are absent. `visit` gets each value, with the master and
/// offset that it comes from.
pub(super) fn copy_keys(
    (source, target): (&mut Source, &mut Target),
    report: &mut Report,
    page: &[(Key, Query)],
    mut visit: impl FnMut(&Key, Option<&KeyRecord>, Option<(usize, u64)>),
) -> Result<(), Stop> {
    let mut batch = Batch::default();
    for ((key, _), reading) in page.iter().zip(source.read(page)?) {
        match reading.item(key)? {
            Some(Item::Key(record)) => {
                batch.put(&record, Mode::Write);
                visit(key, Some(&record), reading.offset);
                continue;
            }
            Some(Item::Unsupported(why, name)) => report.omit(why, name),
            _ => {}
        }
        visit(key, None, None);
        if key.1.len() <= KEY_BYTES_MAX {
            batch.push_key(Mode::Write, "DEL", key);
        }
    }
    Ok(target.run(&batch).map(drop)?)
}

pub(super) fn copy_functions(source: &mut Source, target: &mut Target) -> Result<(), Stop> {
    let payload = bytes(&source.ask(0, &[b"FUNCTION", b"DUMP"])?);
    Ok(target
        .run(&Batch::of(Mode::Plain, &[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"]))
        .map(drop)?)
}
