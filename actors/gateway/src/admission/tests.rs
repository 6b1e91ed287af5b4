use std::collections::VecDeque;

use super::*;

const WRITES: Lane = Lane { scope: Scope::Store, is_read: false, is_large: false };
const LARGE: Lane = Lane { is_large: true, ..WRITES };
const OTHER_GROUP: Lane = Lane { scope: Scope::Group(GroupId(2)), ..WRITES };
const ROOMY: Room = Room { bytes_max: 256 << 20, awaits_readers: false };

/// An admission and its connections, each of which repeats one operation.
struct Node {
    admission: Admission,
    places: BTreeMap<u64, (Lane, Demand)>,
    in_flight: VecDeque<(u64, Ticket)>,
    refused: usize,
}

impl Default for Node {
    fn default() -> Node {
        let admission = Admission { room: ROOMY, ..Admission::default() };
        Node { admission, places: [].into(), in_flight: [].into(), refused: 0 }
    }
}

impl Node {
    fn add(&mut self, ids: impl IntoIterator<Item = u64>, lane: Lane, demand: Demand) {
        for id in ids {
            self.places.insert(id, (lane, demand));
            self.submit(id);
        }
    }

    fn submit(&mut self, id: u64) {
        let (lane, demand) = self.places[&id];
        match self.admission.admit(ConnectionId(id), demand, 0, || lane) {
            Verdict::Admitted(ticket) => self.in_flight.push_back((id, ticket)),
            Verdict::Refused => self.refused += 1,
            Verdict::Waits => {}
        }
        self.admission.end_turn();
    }

    fn serve_waiting(&mut self) {
        while let Some(id) = self.admission.next() {
            self.submit(id.0);
        }
    }

    fn end_oldest(&mut self, ending: Ending) -> u64 {
        let (id, ticket) = self.in_flight.pop_front().expect("one is in flight");
        self.admission.release(ticket, ending);
        self.serve_waiting();
        id
    }

    fn count(&self, lane: Lane) -> usize {
        self.in_flight
            .iter()
            .filter(|(_, ticket)| Lane { scope: ticket.scope, ..ticket.lane } == lane)
            .count()
    }
}

fn set() -> Demand {
    Demand::new(300, 3, 0)
}

fn script() -> Demand {
    Demand::new(300, 4, 1)
}

#[test]
fn cheap_command_overtakes_a_crowd_of_scripts_and_starves_none() {
    let mut node = Node::default();
    node.add(1..=2000, WRITES, script());
    node.add([0], WRITES, set());
    let mut turns = [0; 2001];
    for ms in 1..=20_000 {
        node.admission.update(Duration::from_millis(ms), Duration::ZERO, ROOMY);
        let id = node.end_oldest(Ending::Answered);
        turns[id as usize] += 1;
        node.submit(id);
    }
    assert!(turns[0] > 100, "{}", turns[0]);
    assert!(turns[1..].iter().all(|count| (9..=11).contains(count)));
    assert!(node.in_flight.len() < 70, "the queue behind the admission is short");
}

#[test]
fn stuck_lanes_leave_room_to_the_others() {
    let (mut node, room) = (Node::default(), Room { bytes_max: 1 << 20, ..ROOMY });
    node.admission.update(Duration::ZERO, Duration::ZERO, room);
    node.add(0..10, LARGE, Demand::new(200 << 10, 3, 0));
    node.add(10..10_000, WRITES, Demand::new(0, 1, 0));
    // Quick answers open the window of large writes wide, and then none comes any more.
    for _ in 0..20 {
        let at = node.in_flight.iter().position(|(_, ticket)| ticket.lane == LARGE);
        let (id, ticket) = node.in_flight.remove(at.expect("one is in flight")).expect("it is");
        node.admission.release(ticket, Ending::Answered);
        node.serve_waiting();
        node.submit(id);
    }
    node.add(10_000..10_100, OTHER_GROUP, set());
    assert_eq!([LARGE, WRITES, OTHER_GROUP].map(|it| node.count(it)), [2, 2176, 100]);
}

fn group(id: u32) -> Lane {
    Lane { scope: Scope::Group(GroupId(id)), ..WRITES }
}

#[test]
fn more_groups_put_no_more_work_in_flight() {
    let in_flight = [1, 50].map(|groups| {
        let mut node = Node::default();
        (0..1000).for_each(|id| node.add([id], group(1 + id as u32 % groups), script()));
        node.in_flight.len()
    });
    assert_eq!(in_flight, [4, 4]);
}

#[test]
fn silent_group_leaves_the_pool_and_only_its_commands_are_refused() {
    let (mut node, [dead, alive]) = (Node::default(), [1, 2].map(group));
    node.add(0..500, dead, script());
    node.add(500..1000, alive, script());
    let mut answered = 0;
    for ms in 1..=1400 {
        node.admission.update(Duration::from_millis(ms), Duration::ZERO, ROOMY);
        node.serve_waiting();
        if let Some(at) = node.in_flight.iter().position(|(_, it)| it.scope == alive.scope) {
            let (id, ticket) = node.in_flight.remove(at).expect("it is there");
            node.admission.release(ticket, Ending::Answered);
            node.submit(id);
            answered += 1;
        }
    }
    assert!(answered > 1100, "{answered}");
    let waiting = 500 - node.count(dead);
    node.end_oldest(Ending::Unanswered);
    assert!(waiting > 450 && node.refused == waiting, "{} of {waiting}", node.refused);
}

#[test]
fn operation_beyond_the_memory_runs_alone_once_clients_have_read() {
    let (mut node, room) = (Node::default(), Room { bytes_max: 1000, awaits_readers: true });
    node.admission.update(Duration::ZERO, Duration::ZERO, room);
    node.add(0..2, LARGE, Demand::new(200 << 10, 3, 0));
    node.add([2], WRITES, set());
    assert_eq!([LARGE, WRITES].map(|it| node.count(it)), [0, 1]);
    node.admission.update(Duration::ZERO, Duration::ZERO, Room { awaits_readers: false, ..room });
    node.serve_waiting();
    assert_eq!((node.count(LARGE), node.admission.waiting()), (1, 1));
}

#[test]
fn missed_deadline_refuses_the_waiting_commands_of_its_lane_only_if_none_was_answered() {
    let refused = [Ending::Unanswered, Ending::Answered].map(|first| {
        let mut node = Node::default();
        node.add(0..1000, WRITES, script());
        node.add(1000..2000, OTHER_GROUP, script());
        node.admission.update(Duration::from_secs(2), Duration::ZERO, ROOMY);
        let waiting = 1000 - node.count(WRITES);
        node.end_oldest(first);
        node.end_oldest(Ending::Unanswered);
        (node.refused == waiting, node.refused == 0)
    });
    assert_eq!(refused, [(true, false), (false, true)]);
}

#[test]
fn few_scripts_are_admitted_while_a_long_command_runs() {
    let mut node = Node::default();
    node.add(0..1000, WRITES, script());
    let before = node.in_flight.len();
    for time in (1..=50).map(|period| period * Duration::from_millis(100)) {
        node.admission.update(time, time, ROOMY);
        node.serve_waiting();
    }
    assert!(node.in_flight.len() <= before + 50, "{} are in flight", node.in_flight.len());
}

/// Offers operations of a pipeline until one has to wait. Returns for each whether it began a turn.
fn firsts(admission: &mut Admission, demands: &[Demand], followers: usize) -> Vec<bool> {
    let first =
        |demand: &Demand| match admission.admit(ConnectionId(1), *demand, followers, || WRITES) {
            Verdict::Admitted(ticket) => Some(ticket.is_first),
            _ => None,
        };
    demands.iter().map_while(first).collect()
}

#[test]
fn turn_of_a_pipeline_ends_at_its_cost() {
    let firsts = firsts(&mut Node::default().admission, &[set(); 1000], 1000);
    assert_eq!(firsts.iter().rposition(|it| *it), Some((TURN_COST / set().cost) as usize));
    assert!(firsts.len() < 1000, "the window has no room for a third turn");
}

#[test]
fn turn_ends_at_the_cost_for_which_it_has_queued() {
    let firsts = firsts(&mut Node::default().admission, &[set(), set(), script()], 3);
    assert_eq!(firsts, [true, false, true]);
}

#[test]
fn place_in_the_queue_follows_the_waiting_commands_and_not_the_earlier_ones() {
    let mut node = Node::default();
    node.add([0], WRITES, Demand::new(512 << 10, 3, 0));
    assert!(firsts(&mut node.admission, &[set()], 1000).is_empty());
    node.places.entry(0).and_modify(|(_, demand)| *demand = script());
    node.submit(0);
    let (_, ticket) = node.in_flight.pop_front().expect("one is in flight");
    node.admission.release(ticket, Ending::Answered);
    assert_eq!((node.admission.bytes, node.admission.next()), (0, Some(ConnectionId(0))));
}

#[test]
fn turn_takes_a_whole_pipeline_whose_later_commands_are_a_little_longer() {
    let mut node = Node::default();
    node.add(1..=2000, WRITES, script());
    let mut admit = |at: usize| {
        let verdict =
            node.admission.admit(ConnectionId(0), Demand::new(300 + at, 3, 0), 15 - at, || WRITES);
        matches!(verdict, Verdict::Admitted(_))
    };
    assert!((0..16).all(&mut admit));
}
