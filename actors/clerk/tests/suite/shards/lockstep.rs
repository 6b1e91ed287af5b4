//! Streams that write without a pause share a request. No other write waits for that.

use std::collections::BTreeMap;

use quorate_clerk::Order;
use quorate_kvserver::{Op, Reply, undivided};
use quorate_protocol::FeatureLevel;
use quorate_rsm::Outcome as Answer;

use super::{Attempt, Scene, put, scene, stored};

/// The time that the sequencer takes for a request.
const TOOK_MS: u64 = 12;
const STREAMS: u64 = 6;

/// Streams that begin one after the other, and a sequencer that answers them.
struct Load<'a> {
    scene: &'a Scene,
    now: u64,
    /// The number of keys in a write.
    keys: usize,
    /// When each stream sends its write, or has sent it.
    due: BTreeMap<u64, u64>,
    under_way: Vec<(u64, Attempt)>,
}

impl<'a> Load<'a> {
    fn new(scene: &'a Scene) -> Self {
        let due = (1..=STREAMS).map(|stream| (stream, 2 * stream)).collect();
        Load { scene, now: 0, keys: 2, due, under_way: vec![] }
    }

    /// Runs for 500 ms, with these pauses for each stream. Returns the writes in each request, and the time that each has taken.
    async fn run(&mut self, pause: impl Fn(u64) -> u64) -> (Vec<u64>, Vec<u64>) {
        let (scene, mut sizes, mut times) = (self.scene, vec![], vec![]);
        for now in self.now..self.now + 500 {
            for (_, sent) in self.under_way.extract_if(.., |(at, _)| *at == now) {
                let commands =
                    undivided(sent.request.command.clone(), FeatureLevel::NEWEST).calls().count();
                scene.post_answer(&sent, Answer::Done(Reply::Each(vec![stored(1); commands])));
                sizes.push((commands / self.keys) as u64);
            }
            for (stream, _) in self.due.iter().filter(|(_, at)| **at == now) {
                let ops = (0..self.keys as u16).map(|at| put(at % 2 * 2, "v")).collect();
                let op = Op::Atomic { conditions: vec![], ops };
                scene.post(vec![(*stream, Order::bundled(*stream), op)]);
            }
            scene.after(1).await;
            self.under_way.extend(scene.sent().into_iter().map(|sent| (now + TOOK_MS, sent)));
            for (stream, _) in scene.reported() {
                times.extend(self.due.insert(stream, now + pause(stream)).map(|at| now - at));
            }
            self.now += 1;
        }
        (sizes, times)
    }
}

#[test]
fn streams_without_a_pause_come_to_share_one_request() {
    scene(async |scene| {
        let (mut load, pause) = (Load::new(&scene), |stream| 1 + stream % 3);
        load.run(pause).await;
        let (sizes, _) = load.run(pause).await;
        // They are as quick as the slowest of them would be alone.
        assert!(sizes.len() as u64 >= 500 / (TOOK_MS + 3), "{sizes:?}");
        assert!(sizes.iter().all(|size| *size == STREAMS), "{sizes:?}");
    });
}

#[test]
fn writes_do_not_wait_while_streams_pause() {
    scene(async |scene| {
        let (_, times) = Load::new(&scene).run(|stream| TOOK_MS / 2 + stream).await;
        assert!(times.len() > 100 && times.iter().all(|time| *time == TOOK_MS), "{times:?}");
    });
}

#[test]
fn large_writes_do_not_wait() {
    scene(async |scene| {
        let (_, times) = Load { keys: 16, ..Load::new(&scene) }.run(|_| 1).await;
        assert!(times.len() > 100 && times.iter().all(|time| *time == TOOK_MS), "{times:?}");
    });
}

#[test]
fn stream_that_stays_away_holds_the_others_up_once() {
    scene(async |scene| {
        let mut load = Load::new(&scene);
        load.run(|_| 1).await;
        let (_, times) = load.run(|stream| if stream == 1 { 1000 } else { 1 }).await;
        let late = Vec::from_iter(times.into_iter().filter(|time| *time > TOOK_MS));
        assert_eq!(late, [TOOK_MS + TOOK_MS / 2 - 1; STREAMS as usize - 1]);
    });
}
