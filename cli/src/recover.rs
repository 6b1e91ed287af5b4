//! `quorate recover`: disaster recovery after a majority is permanently lost. It builds a backup
//! from the survivors' data, to restore into a new cluster. It does not modify their directories.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args as ClapArgs;
use quorate_kvserver::backup::{Heading, Rescue};
use quorate_node::recover::{Remains, Survivor, recover_store};
use quorate_persistence::RealDisk;
use quorate_shardmaster::ShardId;
use serde_json::{Value as Json, json};

use crate::backup::described;
use crate::clock;
use crate::exit::{Done, Failure, print};
use crate::new_file::NewFile;
use crate::output::thousands;
use crate::progress::Progress;

/// The maximum number of shards listed in a message.
const NAMED: usize = 16;

/// `quorate recover`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The data directory of a stopped survivor; it is not modified. Repeat --from for every
    /// survivor, since each may hold writes that the others lack
    #[arg(long, value_name = "DIR", required = true)]
    from: Vec<PathBuf>,
    /// Confirm that the majority is permanently lost, along with any writes that no survivor has
    #[arg(long)]
    force_new_group: bool,
    /// The backup to create for `quorate restore` (- is standard output); without it, only show
    /// each survivor's progress
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Warns that the backup may lack acknowledged writes and include unacknowledged ones.
const WARNING: &str = "only the named directories are read. A write that was acknowledged while these nodes were \
    down or lagging is not in the backup. Its last writes may never have been acknowledged. Never \
    start the old nodes again: there would be two histories";

/// Runs `quorate recover`.
pub(crate) fn run(args: Args) -> Done {
    let Args { from, force_new_group, out, json } = args;
    if let (Some(_), false) = (&out, force_new_group) {
        let text = format!(
            "use this only when a majority of the nodes is lost for good; if it can come back, start it \
             instead. Warning: {WARNING}. Pass --force-new-group to confirm"
        );
        return Err(Failure::usage(text));
    }
    let target = out.as_deref().map(NewFile::at).transpose()?;
    let disk = RealDisk;
    let survivors = from.iter().map(|dir| Survivor::lock(&disk, dir).map_err(Failure::usage));
    let survivors: Vec<Survivor> = survivors.collect::<Result<_, _>>()?;
    of_one_cluster(&survivors)?;
    let mut progress = Progress::new("recovered", 0, json);
    let all =
        recover_store(&disk, &survivors, |keys| progress.at(keys)).map_err(Failure::refused)?;
    drop(progress);
    let heading = common_heading(&all, &survivors);
    let groups: Vec<Json> = all.iter().map(standing).collect();
    let mut lines: Vec<String> = all.iter().map(|remains| line(remains, &survivors)).collect();
    let capture = |remains: &Remains| (remains.group.0, remains.machine.capture(remains.through));
    let rescue = Rescue::of(all.iter().map(capture), &heading).map_err(Failure::refused)?;
    let (heading, missing, old) =
        (rescue.heading.clone(), rescue.missing.clone(), rescue.old.clone());
    lines.extend(shards(
        &missing,
        "belong to groups that no survivor had a replica of: they are lost",
    ));
    lines.extend(shards(
        &old,
        "were moving, and come from their former group. They lack writes only if the move had ended on nodes that are lost",
    ));
    let Some(target) = target else {
        return print(json, &json!({ "groups": groups, "written": false }), &lines.join("\n"));
    };
    let mut progress = Progress::new("saved", 0, json);
    let (end, bytes) = target.write(|file| {
        let written = rescue.write(file, |keys| progress.at(keys));
        written.map_err(|error| Failure::refused(format!("the backup cannot be written: {error}")))
    })?;
    drop(progress);
    let path = out.unwrap_or_default();
    // Warn on standard error, so that the operator sees it even if a script captures standard
    // output.
    let _ = writeln!(io::stderr(), "quorate: WARNING: {WARNING}");
    lines.push(format!(
        "{}: {} keys, {} bytes. Next: start a new cluster with empty directories, and run `quorate restore {}`",
        path.display(),
        thousands(end.keys),
        thousands(bytes),
        crate::output::quoted(&path.to_string_lossy())
    ));
    let mut answer = described(&heading, &end);
    answer["groups"] = json!(groups);
    answer["file"] = json!(path.display().to_string());
    answer["file_bytes"] = json!(bytes);
    answer["written"] = json!(true);
    answer["warning"] = json!(WARNING);
    answer["shards_lost"] = json!(missing.iter().map(|shard| shard.0).collect::<Vec<_>>());
    answer["shards_old"] = json!(old.iter().map(|shard| shard.0).collect::<Vec<_>>());
    print(json, &answer, &lines.join("\n"))
}

/// Returns the part of the heading that all groups share.
fn common_heading(all: &[Remains], survivors: &[Survivor]) -> Heading {
    let engine = all.iter().find_map(|remains| remains.engine);
    let engine = engine.map_or_else(String::new, |engine| engine.to_string());
    // The stored cluster id ends with the engine's name, except for Paxos.
    let cluster_id = survivors[0].identity().cluster_id.as_str();
    let cluster_id = cluster_id.strip_suffix(&format!(" on {engine}")).unwrap_or(cluster_id);
    Heading {
        cluster_id: cluster_id.to_string(),
        engine,
        program: env!("CARGO_PKG_VERSION").to_string(),
        taken_ms: clock::wall_ms(),
        recovered: true,
        ..Heading::default()
    }
}

/// Checks that the survivors are distinct nodes of the same cluster.
fn of_one_cluster(survivors: &[Survivor]) -> Done {
    let mut nodes = BTreeSet::new();
    for survivor in survivors {
        let (first, this) = (survivors[0].identity(), survivor.identity());
        if first.cluster_id != this.cluster_id {
            let text = format!(
                "these are survivors of two clusters, {} and {}: recover one after the other",
                first.cluster_id, this.cluster_id
            );
            return Err(Failure::usage(text));
        }
        if !nodes.insert(this.node) {
            let text =
                format!("two of these are directories of n{}: name the newer one", this.node);
            return Err(Failure::usage(text));
        }
    }
    Ok(())
}

fn standing(remains: &Remains) -> Json {
    json!({
        "group": remains.group.0, "through": remains.through.0, "checkpoint": remains.checkpoint.0,
        "holes": remains.holes, "keys": remains.machine.store().len(),
        "engine": remains.engine.map(|engine| engine.to_string()),
    })
}

fn line(remains: &Remains, survivors: &[Survivor]) -> String {
    let Remains { group, checkpoint, through, holes, torn, machine, .. } = remains;
    let having = survivors.iter().filter(|survivor| survivor.groups().contains(group));
    let having: Vec<String> = having.map(|one| format!("n{}", one.identity().node)).collect();
    let mut text = format!(
        "{group} of {}: {} keys through index {through} (checkpoint {checkpoint}, the rest from the log)",
        having.join(" and "),
        thousands(machine.store().len()),
    );
    if *holes > 0 {
        text += &format!("; {holes} earlier log entries are lost");
    }
    if let Some((file, offset)) = torn {
        text += &format!("; {} ends at offset {offset} in an unacknowledged write", file.display());
    }
    text
}

fn shards(shards: &[ShardId], what: &str) -> Option<String> {
    let named = shards.iter().take(NAMED).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let more = match shards.len().checked_sub(NAMED) {
        None | Some(0) => String::new(),
        Some(more) => format!(" and {more} more"),
    };
    (!shards.is_empty()).then(|| format!("shards {named}{more} {what}"))
}
