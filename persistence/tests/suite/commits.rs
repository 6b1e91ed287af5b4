//! Crashes the journal actor after each disk operation. Acknowledged records must survive, and
//! trimmed segments must not be reported as missing.

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use quorate_persistence::{
    Disk, JournalActor, JournalEvent, JournalMessage, JournalOptions, JournalSubscribers, SimDisk,
};
use quorate_protocol::{GroupId, Name, NodeId, Role};
use quorate_runtime::{Fatal, Limits, Mailbox, Node, PendingActor, Sender};
use tokio::task::{AbortHandle, LocalSet};

use crate::segments;

const GROUP: GroupId = GroupId(1);
/// Each segment holds about three records.
const OPTIONS: JournalOptions =
    JournalOptions { segment_bytes: 700, zero_fill: false, may_align: false, seed: 3 };

fn journal(group: GroupId) -> PathBuf {
    Path::new("/data/groups").join(group.to_string())
}

/// The results of one run of the actor.
#[derive(Debug, Default)]
struct RunReport {
    /// The numbers of the records recovered at startup.
    recovered: Option<Vec<u64>>,
    /// The first record appended in this run. Records through `durable` were acknowledged.
    from: u64,
    durable: u64,
    /// Records below this number were trimmed.
    trimmed: u64,
    fatals: Vec<String>,
}

fn simulate<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = { runtime }.enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, test)
}

fn spawn(
    disk: &SimDisk,
    on_fatal: impl Fn(Fatal) + Send + Sync + 'static,
) -> (Mailbox<JournalMessage>, AbortHandle) {
    let ctx = Node::new(NodeId(1), 0, 1, Limits::default(), on_fatal, None);
    let pending = PendingActor::<JournalActor>::new(&ctx, Name::of_node(NodeId(1), Role::Journal));
    let actor = pending.mailbox();
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let handle = pending.spawn(move |_| {
        let home = PathBuf::from("/data");
        JournalActor::new(
            disk.clone(),
            home,
            journal,
            OPTIONS,
            JournalSubscribers::default(),
            false,
        )
    });
    (actor, handle)
}

fn append(number: u64) -> JournalMessage {
    let record = [&number.to_le_bytes()[..], &[7; 200]].concat().into();
    let (records, hard_state) = (vec![(record, number)], Bytes::from_static(b"standing"));
    JournalMessage::Append { group: GROUP, number, records, hard_state }
}

/// Runs the actor once. Trims below `trimmed` and appends the records in `numbers`. After every
/// fourth record, trims all but the last four.
fn run_actor(disk: &SimDisk, trimmed: u64, numbers: RangeInclusive<u64>) -> RunReport {
    simulate(async {
        let report = RunReport { from: *numbers.start(), trimmed, ..RunReport::default() };
        let report = Arc::new(Mutex::new(report));
        let told = report.clone();
        let on_fatal = move |fatal: Fatal| told.lock().unwrap().fatals.push(fatal.to_string());
        let (actor, handle) = spawn(disk, on_fatal);
        let (told, me) = (report.clone(), Name::of_node(NodeId(1), Role::Outside));
        let reply = Sender::from_fn(move |_, event| {
            let mut report = told.lock().unwrap();
            match event {
                JournalEvent::Recovered(records) => {
                    let numbers = records.iter().filter(|record| record.len() > 10);
                    let number =
                        |record: &Bytes| u64::from_le_bytes(record[..8].try_into().unwrap());
                    report.recovered = Some(numbers.map(number).collect());
                }
                JournalEvent::Durable(number) => report.durable = number,
                JournalEvent::Lost => panic!("the actor has not started anew"),
            }
        });
        actor.send(me, JournalMessage::Open { group: GROUP, reply });
        actor.send(me, JournalMessage::Trim { group: GROUP, below: trimmed });
        for number in numbers {
            // A fatal error stops the node.
            if !report.lock().unwrap().fatals.is_empty() {
                break;
            }
            actor.send(me, append(number));
            tokio::time::sleep(Duration::from_millis(1)).await;
            if number % 4 == 0 && report.lock().unwrap().durable == number {
                let below = number.saturating_sub(4);
                report.lock().unwrap().trimmed = below;
                actor.send(me, JournalMessage::Trim { group: GROUP, below });
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        handle.abort();
        std::mem::take(&mut *report.lock().unwrap())
    })
}

/// Asserts that a run recovers the records that earlier runs acknowledged.
fn holds(found: &RunReport, before: &[&RunReport], at: &str) {
    assert_eq!(found.fatals, Vec::<String>::new(), "{at}");
    let recovered = found.recovered.as_ref().expect("it was opened");
    let trimmed = before.iter().map(|report| report.trimmed).max().unwrap_or(0);
    let durable = before.iter().flat_map(|report| report.from..=report.durable);
    for number in durable.filter(|number| *number >= trimmed) {
        assert!(recovered.contains(&number), "{number} is lost: {found:?}, {before:?}, {at}");
    }
}

#[test]
fn crash_at_any_operation_loses_no_record_and_reports_no_missing_segment() {
    let (mut points, mut trims) = (0, 0);
    for first in 0.. {
        let disk = SimDisk::new(first);
        disk.crash_after(first);
        let one = run_actor(&disk, 0, 1..=20);
        if !disk.is_stopped() {
            break;
        }
        // Kill the process or crash the machine. A crash may also lose the next run's renames.
        match first % 2 {
            0 => disk.kill(),
            _ => {
                disk.crash();
                disk.restart();
            }
        }
        for second in (first % 5..60).step_by(5) {
            let at = format!("crashes after {first} and {second} operations");
            let disk = disk.fork();
            disk.reseed(second);
            disk.crash_after(second);
            let two = run_actor(&disk, one.trimmed, 21..=40);
            disk.crash();
            disk.restart();
            holds(&run_actor(&disk, 0, 41..=44), &[&one, &two], &at);
            points += 1;
            trims += u64::from(two.trimmed > one.trimmed);
        }
    }
    assert!(points > 500 && trims > 50, "{points} pairs of crashes, {trims} with trims between");
}

/// Only the extent can tell that the last segment is gone.
#[test]
fn acknowledged_record_never_vanishes_unnoticed_with_the_last_segment() {
    let mut noticed = 0;
    for operations in 0.. {
        let disk = SimDisk::new(operations);
        disk.crash_after(operations);
        let one = run_actor(&disk, 0, 1..=12);
        if !disk.is_stopped() {
            break;
        }
        disk.crash();
        disk.restart();
        let Some(last) = segments(&disk).pop() else { continue };
        disk.remove(&last).unwrap();
        let two = run_actor(&disk, 0, 21..=21);
        match two.fatals.first() {
            Some(fatal) => noticed += u64::from(fatal.contains("is missing")),
            None => holds(&two, &[&one], &format!("a crash after {operations} operations")),
        }
    }
    assert!(noticed > 10, "{noticed}");
}

#[test]
fn missing_segment_is_a_fatal_error() {
    let disk = SimDisk::new(1);
    assert_eq!(run_actor(&disk, 0, 1..=20).fatals, Vec::<String>::new());
    let files = segments(&disk);
    assert!(files.len() > 2, "{files:?}");
    for gone in [&files[..1], &files[files.len() - 1..], &files[..]] {
        let disk = disk.fork();
        gone.iter().for_each(|file| disk.remove(file).unwrap());
        let report = run_actor(&disk, 0, 21..=24);
        assert!(report.recovered.is_none() && report.durable == 0, "{report:?}");
        let name = gone[0].display().to_string();
        assert!(
            report.fatals[0].contains(&name) && report.fatals[0].contains("is missing"),
            "{report:?}"
        );
    }
}

/// NFS, quotas and thin volumes may report a full disk only at sync time.
#[test]
fn disk_full_error_at_sync_time_loses_no_durable_record() {
    let (mut ended, mut went_on) = (0, 0);
    for syncs in 0..60 {
        let disk = SimDisk::new(syncs);
        disk.set_sync_failure(std::io::ErrorKind::StorageFull);
        disk.fail_sync_after(syncs);
        let one = run_actor(&disk, 0, 1..=20);
        match one.fatals.first() {
            // The file that could not be synced was not in use yet.
            None => went_on += 1,
            Some(why) => {
                assert!(why.contains("make room, and start the node again"), "{why}");
                ended += 1;
            }
        }
        disk.kill();
        holds(&run_actor(&disk, 0, 21..=24), &[&one], &format!("the {syncs}. sync fails"));
    }
    assert!(ended > 10 && went_on > 0, "{ended} ended, {went_on} went on");
}

#[test]
fn commit_does_not_wait_for_a_long_trim() {
    simulate(async {
        let (disk, me) = (SimDisk::new(1), Name::of_node(NodeId(1), Role::Outside));
        let (actor, handle) = spawn(&disk, |fatal| panic!("{fatal}"));
        let count = move || segments(&disk).len();
        let at_commits = Arc::new(Mutex::new(vec![]));
        let (seen, counted) = (at_commits.clone(), count.clone());
        let reply = Sender::from_fn(move |_, event| {
            if let JournalEvent::Durable(_) = event {
                seen.lock().unwrap().push(counted());
            }
        });
        actor.send(me, JournalMessage::Open { group: GROUP, reply });
        for number in 1..=100 {
            if number == 100 {
                actor.send(me, JournalMessage::Trim { group: GROUP, below: 99 });
            }
            actor.send(me, append(number));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let during = at_commits.lock().unwrap()[99];
        assert!(during > 25 && count() <= 2, "{during} segments at the commit, then {}", count());
        handle.abort();
    });
}
