//! Describes an archive: its state, its changes and its damage.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use clap::Args as ClapArgs;
use quorate_archive::{Change, KeyFilter, Span, State, Status};
use quorate_kvserver::{Database, commands::glob};
use serde_json::{Value as Json, json};

use super::{
    print,
    source::{Access, failure, from_to, replay_progress},
    time::{self, Time},
};
use crate::{
    clock,
    exit::{Done, Failure},
    output::{self, table, thousands},
    progress::Progress,
};

/// By default the log goes back this far from the newest moment.
const DAY_MS: u64 = 86_400_000;
/// A moment that lies further in the future shows a wrong clock.
const AHEAD_MS_MAX: u64 = 10_000;

/// The status with its times in RFC 3339 too.
pub(super) fn status_json(status: &Status) -> Json {
    let mut answer = json!(status);
    answer["oldest"] = json!(status.oldest_ms.map(time::show));
    answer["newest"] = json!(status.newest_ms.map(time::show));
    let gap = |(from, to)| json!({ "from": time::show(from), "to": time::show(to), "from_ms": from, "to_ms": to });
    answer["gaps"] = status.gaps().map(gap).collect();
    answer
}

/// The lines about the moments that can be restored.
fn moments(status: &Status) -> Vec<String> {
    let moment = |name: &str, ms: Option<u64>| {
        ms.map(|ms| {
            format!(
                "{name}  {} ({} ago)",
                time::show(ms),
                time::length(status.now_ms.saturating_sub(ms))
            )
        })
    };
    let mut lines = Vec::from_iter(
        [moment("oldest", status.oldest_ms), moment("newest", status.newest_ms)]
            .into_iter()
            .flatten(),
    );
    if lines.is_empty() {
        lines.push("no moment can be restored yet".into());
    }
    let gap = |(from, to)| {
        format!("gap     {} to {} ({})", time::show(from), time::show(to), time::length(to - from))
    };
    lines.extend(status.gaps().map(gap));
    if status.spans.windows(2).any(|both| both[0].newest_ms >= both[1].oldest_ms) {
        lines.extend(
            status
                .spans
                .iter()
                .map(|span| format!("timeline {}  {}", span.timeline, from_to(&[*span]))),
        );
    }
    lines
}

/// Describes the archive of a running store.
pub(super) fn status_text(status: &Status) -> String {
    let Some(place) = &status.place else {
        return "the store has no archive: `quorate archive start PLACE` begins one".into();
    };
    let state = match status.state {
        State::Running => "running",
        State::Starting => "starting: the first copy is not complete",
        _ => "BEHIND: the latest writes are not archived",
    };
    let (keep, secrecy) = (
        time::length(status.keep_ms),
        if status.encrypted { "encrypted" } else { "not encrypted" },
    );
    let head = format!("{place}: {state} (keeps {keep}, {secrecy})");
    let problems = status.problems.iter().map(|problem| format!("problem {problem}"));
    Vec::from_iter([head].into_iter().chain(moments(status)).chain(problems)).join("\n")
}

fn of_files(place: &Path, spans: Vec<Span>, is_encrypted: bool) -> Status {
    let mut status = Status::default();
    (status.place, status.encrypted, status.now_ms) =
        (Some(place.display().to_string()), is_encrypted, clock::wall_ms());
    status.set_spans(spans);
    status
}

/// Keeps the fields that the files tell.
fn files_json(status: &Status) -> Json {
    let (all, names) = (
        status_json(status),
        ["place", "encrypted", "oldest", "oldest_ms", "newest", "newest_ms", "spans", "gaps"],
    );
    Json::Object(names.into_iter().map(|name| (name.into(), all[name].clone())).collect())
}

/// Runs `quorate archive status PLACE`.
pub(super) fn status_of_files(place: &Path, access: &Access, json: bool) -> Done {
    let archive = access.open(place)?;
    let status = of_files(
        place,
        archive.spans().map_err(|error| failure(place, error))?,
        archive.is_encrypted(),
    );
    let last = archive.last_timeline(u64::MAX);
    let lost = last.and_then(|last| last.map_or(Ok(vec![]), |last| archive.lost(last)));
    let lost = lost.map_err(|error| failure(place, error))?;
    let problem = |(file, what)| format!("{file} {what}; see `quorate verify`");
    let mut problems = Vec::from_iter(lost.into_iter().map(problem));
    if status.newest_ms > Some(status.now_ms + AHEAD_MS_MAX) {
        problems.push("the newest moment is in the future: this clock is behind, or those of the nodes were ahead".into());
    }
    let (mut answer, mut lines) = (files_json(&status), moments(&status));
    answer["problems"] = json!(problems);
    lines.insert(0, format!("{}: the archive of cluster {}", place.display(), archive.cluster().0));
    lines.extend(problems.iter().map(|problem| format!("problem {problem}")));
    print(json, &answer, &lines.join("\n"))?;
    if problems.is_empty() { Ok(()) } else { Err(Failure::refused("").silent()) }
}

/// Runs `quorate verify PLACE`.
pub(crate) fn verify(place: &Path, access: &Access, json: bool) -> Done {
    let archive = access.open(place)?;
    let (mut progress, mut files) = (Progress::new("checked", 0, json).counting("files"), 0);
    let verdict = archive.verify(&mut || {
        files += 1;
        progress.at(files);
    });
    drop(progress);
    let verdict = verdict.map_err(|error| failure(place, error))?;
    let (is_whole, status) =
        (verdict.damage.is_empty(), of_files(place, verdict.spans, archive.is_encrypted()));
    let mut answer = files_json(&status);
    (answer["ok"], answer["files"]) = (json!(is_whole), json!(verdict.files));
    answer["damage"] = verdict
        .damage
        .iter()
        .map(|(file, what)| json!({ "file": file, "what": what.to_string() }))
        .collect();
    let mut lines =
        Vec::from_iter(verdict.damage.iter().map(|(file, what)| format!("{file} {what}")));
    let result = match verdict.damage.len() {
        0 => "all right".into(),
        count => {
            format!("{count} missing or damaged: the moments that need them cannot be restored")
        }
    };
    lines.push(format!(
        "{}: an archive of cluster {}, {} files, {result}",
        place.display(),
        archive.cluster().0,
        thousands(verdict.files)
    ));
    lines.extend(moments(&status));
    print(json, &answer, &lines.join("\n"))?;
    if is_whole { Ok(()) } else { Err(Failure::refused("").silent()) }
}

/// `quorate archive log`.
#[derive(Debug, ClapArgs)]
pub(super) struct Log {
    /// The archive: a directory, or s3://BUCKET/PREFIX
    place: PathBuf,
    /// List the changes of this key too; may be repeated
    #[arg(long, value_name = "KEY")]
    key: Vec<OsString>,
    /// List the changes of the keys that match, as in KEYS; may be repeated
    #[arg(long, value_name = "PATTERN")]
    pattern: Vec<OsString>,
    /// Begin at this time [default: a day before the end]
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    since: Option<Time>,
    /// End at this time [default: the last archived change]
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    until: Option<Time>,
    /// List only the newest changes, this many
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: u32,
    #[command(flatten)]
    access: Access,
}

/// Runs `quorate archive log`.
pub(super) fn log(
    Log { place, key, pattern, since, until, limit, access }: Log,
    json: bool,
) -> Done {
    let archive = access.open(&place)?;
    let status = of_files(&place, archive.spans().map_err(|error| failure(&place, error))?, false);
    let until_ms = until.map_or(u64::MAX, |until| until.ms);
    let end_ms = until_ms.min(status.newest_ms.unwrap_or(status.now_ms));
    let since_ms = since.map_or(end_ms.saturating_sub(DAY_MS), |since| since.ms);
    let is_chosen = |_: Database, name: &[u8]| {
        key.iter().any(|key| key.as_encoded_bytes() == name)
            || pattern.iter().any(|pattern| glob::fits(pattern.as_encoded_bytes(), name, false))
    };
    let chosen = (!key.is_empty() || !pattern.is_empty()).then_some::<KeyFilter<'_>>(&is_chosen);
    let found =
        archive.changes(since_ms..=until_ms, (chosen, limit as usize), &mut replay_progress(json));
    let (changes, count) = found.map_err(|error| failure(&place, error))?;
    let as_json = |Change { stamp_ms, what, database, key, before_ms, .. }: &Change| {
        let key = key.as_ref().map(|key| output::bytes(key));
        json!({ "at": time::show(*stamp_ms), "at_ms": stamp_ms, "before": time::show(*before_ms), "what": what, "database": database.number(), "key": key })
    };
    let row = |Change { stamp_ms, what, database, key, .. }: &Change| {
        let key = key.as_ref().map_or("(many)".into(), |key| output::bytes(key).to_string());
        vec![time::show(*stamp_ms), what.to_string(), database.number().to_string(), key]
    };
    let from = time::show(since_ms.max(status.oldest_ms.unwrap_or(0)));
    let mut lines = match changes.last() {
        None if chosen.is_some() => {
            vec![format!("no such key has changed since {from}; --since goes further back")]
        }
        None => {
            vec![format!("no flush since {from}; --key and --pattern list the changes of keys")]
        }
        Some(last) => vec![
            table(&["time", "change", "db", "key"], &Vec::from_iter(changes.iter().map(row))),
            format!(
                "To go back before the last of them, restore --at {}",
                time::show(last.before_ms)
            ),
        ],
    };
    if count > changes.len() as u64 {
        lines.push(format!(
            "These are the newest of {} changes; see --limit and --until",
            thousands(count)
        ));
    }
    if let Some(newest_ms) = status.newest_ms.filter(|ms| *ms < until_ms) {
        lines.push(format!("Changes after {} may not be archived yet", time::show(newest_ms)));
    }
    let gaps = status.gaps().filter(|(from, to)| *to > since_ms && *from < until_ms);
    lines.extend(gaps.map(|(from, to)| {
        format!("The archive has a gap from {} to {}", time::show(from), time::show(to))
    }));
    let changes = Vec::from_iter(changes.iter().map(as_json));
    print(
        json,
        &json!({ "changes": changes, "count": count, "gaps": status_json(&status)["gaps"] }),
        &lines.join("\n"),
    )
}
