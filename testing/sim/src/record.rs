//! Records client operations and checks the history for linearizability.

mod floors;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use quorate_clerk::Outcome as ClerkOutcome;
use quorate_history::{
    Blob, History, Input, Moments, Operation, Outcome, Output, Verdict, check,
    collections::{Answer, Ask, Call, Finding, judge},
    write,
};
use quorate_kvserver::{Op, Reply, Value, Versioned};
use quorate_protocol::FeatureLevel;

use crate::{
    checkers::Violation,
    clients::{Client, PutError, versioned},
    world::World,
};

#[derive(Default)]
struct State {
    /// The operations in invocation order. `None` marks one that certainly had no effect.
    ops: Vec<Option<Operation>>,
    moments: Moments,
    clients: u64,
    /// The calls on queues and sorted sets, by key. `None` marks one that had no effect.
    collections: BTreeMap<String, Vec<Option<Call>>>,
    /// Values of versioned Puts that ended as ErrMaybe. No two clients put the same value.
    maybes: BTreeSet<Blob>,
}

/// The requests and replies of a world's recorded clients.
#[derive(Clone)]
pub struct Record {
    world: World,
    state: Rc<RefCell<State>>,
}

impl Record {
    /// Creates an empty record.
    pub fn new(world: &World) -> Self {
        Record { world: world.clone(), state: Rc::default() }
    }

    /// Wraps a client so that its operations are recorded.
    pub fn client(&self, client: Client) -> Recorded {
        self.state.borrow_mut().clients += 1;
        let name = self.state.borrow().clients;
        Recorded { client, name, record: self.clone() }
    }

    fn now(&self) -> u64 {
        self.world.elapsed().as_micros() as u64
    }

    /// Records an invocation. Returns the operation's number, starting at 1.
    fn invoke(&self, client: u64, key: &str, input: &Input) -> usize {
        let mut state = self.state.borrow_mut();
        let invoked = state.moments.take(self.now());
        let (shown, key) = (key.escape_debug(), key.as_bytes().into());
        let (input, outcome) = (input.clone(), Outcome::Unknown);
        let number = state.ops.len() + 1;
        self.world.trace.note(format_args!("client {client} asks #{number}: {input} {shown}"));
        state.ops.push(Some(Operation { client, key, input, invoked, outcome }));
        number
    }

    fn returned(&self, client: u64, number: usize, output: &Output) {
        self.world.trace.note(format_args!("client {client} hears #{number}: {output}"));
        let mut state = self.state.borrow_mut();
        let at = state.moments.take(self.now());
        let op = state.ops[number - 1].as_mut().expect("an operation ends once");
        assert_eq!(op.outcome, Outcome::Unknown, "operation {number} has returned before");
        op.outcome = Outcome::Returned { at, output: output.clone() };
    }

    /// Records that an operation certainly had no effect.
    fn failed(&self, client: u64, number: usize) {
        self.world.trace.note(format_args!("client {client} hears #{number}: no effect"));
        self.state.borrow_mut().ops[number - 1] = None;
    }

    /// Checks the history recorded so far.
    ///
    /// # Errors
    /// If it is not linearizable, or if that cannot be decided within the checker's budget (ten to
    /// twenty seconds of one core).
    pub fn verdict(&self) -> Result<(), Violation> {
        let state = self.state.borrow();
        for (key, calls) in &state.collections {
            let calls: Vec<Call> = calls.iter().flatten().cloned().collect();
            // Skip a key that is too hard to check. A run has many others.
            if let Finding::Violation(place) = judge(&calls) {
                let before = calls.iter().take(place + 1).map(|call| format!("\n  {call}"));
                let text = format!(
                    "{key}: nothing explains {}{}",
                    calls[place],
                    before.collect::<String>()
                );
                return Err(Violation::new("collections-are-linearizable", text));
            }
        }
        let mut history = History { ops: state.ops.iter().flatten().cloned().collect() };
        if self.world.has_families() {
            floors::subtract(&mut history, &state.maybes);
        }
        resolve_maybes(&mut history, &state.maybes);
        leave_out_versions(&mut history);
        match check(&history) {
            Verdict::Linearizable => Ok(()),
            verdict => {
                let text = format!("{} operations: {verdict}", history.ops.len());
                let mut violation = Violation::new("histories-are-linearizable", text);
                if let Verdict::Unknown { .. } = verdict {
                    let mut file = vec![];
                    write(&history, &mut file).expect("a vector takes every line");
                    violation.unjudged = Some(file);
                }
                Err(violation)
            }
        }
    }

    /// Asserts that the history is linearizable.
    ///
    /// # Panics
    /// If [`Record::verdict`] returns an error.
    pub fn check(&self) {
        if let Err(violation) = self.verdict() {
            panic!("{violation}");
        }
    }
}

/// Drops the versions of keys that are ever deleted, and treats their versioned Puts as
/// unconditional. A recreated key starts above all deleted versions in its hash slot, which a
/// single-key history cannot model.
fn leave_out_versions(history: &mut History) {
    let removals = history.ops.iter().filter(|op| matches!(op.input, Input::Delete));
    let removed: BTreeSet<Blob> = removals.map(|op| op.key.clone()).collect();
    history.ops.retain(|op| {
        let refused = matches!(&op.outcome, Outcome::Returned { output: Output::ErrVersion, .. });
        !refused || !removed.contains(&op.key)
    });
    for op in history.ops.iter_mut().filter(|op| removed.contains(&op.key)) {
        let output = match &mut op.outcome {
            Outcome::Returned { output, .. } => Some(output),
            _ => None,
        };
        if let Input::Cas { value, .. } = &op.input {
            op.input = match output {
                Some(Output::ErrNoKey) => Input::Get,
                _ => Input::Put { value: value.clone() },
            };
        }
        match output {
            Some(Output::Value { version, .. }) => *version = None,
            Some(output @ Output::ErrNoKey) => *output = Output::Absent,
            Some(output @ Output::Stored { .. }) => *output = Output::Done,
            _ => {}
        }
    }
}

/// Resolves ErrMaybe outcomes. Such a Put either took effect or failed its version check before the
/// reply. Each version is created once unless the key is removed, so a client that saw the next
/// version reveals which happened. Otherwise the history allows both.
pub fn resolve_maybes(history: &mut History, maybes: &BTreeSet<Blob>) {
    let mut makers: BTreeMap<(Blob, u64), Blob> = BTreeMap::new();
    let removals = history.ops.iter().filter(|op| matches!(op.input, Input::Delete));
    let removed: BTreeSet<Blob> = removals.map(|op| op.key.clone()).collect();
    for Operation { key, input, outcome, .. } in &history.ops {
        let Outcome::Returned { output, .. } = outcome else { continue };
        match (input, output) {
            (Input::Cas { value, .. }, Output::Stored { version })
            | (_, Output::Value { value, version: Some(version) }) => {
                makers.insert((key.clone(), *version), value.clone());
            }
            _ => {}
        }
    }
    for op in &mut history.ops {
        let Input::Cas { value, version } = &op.input else { continue };
        let Outcome::Returned { output, .. } = &mut op.outcome else { continue };
        if !maybes.contains(value) {
            continue;
        }
        let made = makers.get(&(op.key.clone(), version + 1));
        match made.filter(|_| !removed.contains(&op.key)) {
            Some(made) if made == value => *output = Output::Stored { version: version + 1 },
            // Keep the recorded outcome, a version mismatch.
            Some(_) => {}
            None => op.outcome = Outcome::Unknown,
        }
    }
}

/// The wall-clock time that clients send when its value does not matter.
const ANY_TIME: u64 = 1 << 50;

const PUT_FIELD_FOR: &[u8] = b"redis.call('HSET', KEYS[1], 'field', ARGV[1]) \
    return redis.call('HPEXPIRE', KEYS[1], ARGV[2], 'FIELDS', '1', 'field')";

/// The key prefix of queues that are streams. One consumer group reads each entry once.
pub(crate) const STREAM: &str = "x";
const PUSH_TO_STREAM: &[u8] =
    b"redis.call('XADD', KEYS[1], '*', 'element', ARGV[1]) return redis.call('XLEN', KEYS[1])";
const POP_FROM_STREAM: &[u8] = b"
    redis.pcall('XGROUP', 'CREATE', KEYS[1], 'group', '0', 'MKSTREAM')
    local given = redis.call(
        'XREADGROUP', 'GROUP', 'group', 'consumer', 'COUNT', '1', 'STREAMS', KEYS[1], '>')
    if not given then return false end
    local id, fields = unpack(given[1][2][1])
    redis.call('XACK', KEYS[1], 'group', id)
    redis.call('XDEL', KEYS[1], id)
    return fields[2]";

/// Maximum delay before an application resends a request.
const LOST_ANSWER_MS_MAX: u64 = 400;

/// Keys that are written together. They are in the same shard.
fn keys_of(pair: u64) -> [String; 3] {
    ["one", "other", "third"].map(|name| format!("{{p{pair}}}{name}"))
}

/// The member that ZPOPMIN has taken, with its score.
fn lowest(answer: &Value) -> Option<(Blob, i64)> {
    let Value::Array(parts) = answer else { panic!("ZPOPMIN: {answer:?}") };
    let [Value::Bulk(member), score] = &parts[..] else {
        assert!(parts.is_empty(), "ZPOPMIN: {answer:?}");
        return None;
    };
    let score = match score {
        Value::Double(score) => *score as i64,
        Value::Bulk(score) => String::from_utf8_lossy(score).parse().expect("a whole number"),
        _ => panic!("ZPOPMIN: {answer:?}"),
    };
    Some((member[..].into(), score))
}

fn output_of(found: Option<&Versioned>) -> Output {
    found.map_or(Output::Absent, |Versioned { value, version }| Output::Value {
        value: value[..].into(),
        version: Some(version.0),
    })
}

/// A client whose operations are recorded.
#[derive(Clone)]
pub struct Recorded {
    client: Client,
    name: u64,
    record: Record,
}

impl Recorded {
    /// Get(key), with its version.
    pub async fn get(&self, key: &str) -> Option<Versioned> {
        let op = self.record.invoke(self.name, key, &Input::Get);
        let found = self.client.get_versioned(key).await;
        self.record.returned(self.name, op, &output_of(found.as_ref()));
        found
    }

    /// Put(key, value).
    pub async fn put(&self, key: &str, value: &str) {
        let input = Input::Put { value: value.as_bytes().into() };
        let op = self.record.invoke(self.name, key, &input);
        self.client.put(key, value.to_string()).await;
        self.record.returned(self.name, op, &Output::Done);
    }

    /// Puts a value with a time to live. Records the expiry as a Delete with an unknown outcome,
    /// invoked at the earliest possible expiry time.
    pub async fn put_for(&self, key: &str, value: &str, ttl: Duration) {
        let ttl_ms = ttl.as_millis().to_string();
        let args = [b"set", key.as_bytes(), value.as_bytes(), b"px", ttl_ms.as_bytes()];
        self.ask_to_put_for(key, value, ttl, &args).await;
    }

    /// Like `put_for`, for a field of a hash derived from the key. Then reads the field.
    pub async fn put_field_for(&self, key: &str, value: &str, ttl: Duration) {
        let (key, ttl_ms) = (format!("{key}:hash"), ttl.as_millis().to_string());
        let [hash, text, ms] = [&key[..], value, &ttl_ms].map(str::as_bytes);
        let args = [b"eval", PUT_FIELD_FOR, b"1", hash, text, ms];
        self.ask_to_put_for(&key, value, ttl, &args).await;
        let op = self.record.invoke(self.name, &key, &Input::Get);
        let output = match self.client.redis(&[b"hget", hash, b"field"], ANY_TIME).await {
            Some(Value::Bulk(value)) => Output::Value { value: value[..].into(), version: None },
            Some(Value::Null) => Output::Absent,
            Some(answer) => panic!("HGET: {answer:?}"),
            None => return self.record.failed(self.name, op),
        };
        self.record.returned(self.name, op, &output);
    }

    async fn ask_to_put_for(&self, key: &str, value: &str, ttl: Duration, args: &[&[u8]]) {
        let input = Input::Put { value: value.as_bytes().into() };
        let op = self.record.invoke(self.name, key, &input);
        let (record, gone) = (self.record.clone(), key.to_string());
        // The value expires even if the client dies before the reply.
        let goes = self.record.world.spawn(async move {
            tokio::time::sleep(ttl).await;
            record.state.borrow_mut().clients += 1;
            let name = record.state.borrow().clients;
            record.invoke(name, &gone, &Input::Delete);
        });
        match self.client.redis(args, ANY_TIME).await {
            // The store was full before anything was written.
            Some(Value::Error(error)) if error.starts_with(b"OOM ") => {}
            Some(Value::Error(error)) => panic!("{}", error.escape_ascii()),
            Some(_) => return self.record.returned(self.name, op, &Output::Done),
            None => {}
        }
        goes.abort();
        self.record.failed(self.name, op);
    }

    /// Atomically appends a value to two keys, with a transaction or a script. The script also
    /// stores a random number, to expose diverging replicas. The history covers only the first key.
    pub async fn append_together(&self, pair: u64, value: &str, by_script: bool) {
        const SCRIPT: &[u8] =
            b"redis.call('append', KEYS[1], ARGV[1]) redis.call('append', KEYS[2], ARGV[1]) \
            return redis.call('set', KEYS[3], math.random())";
        let keys = keys_of(pair);
        let input = Input::Append { value: value.as_bytes().into() };
        let op = self.record.invoke(self.name, &keys[0], &input);
        let [first, second, third] = keys.map(Bytes::from);
        let is_done = if by_script {
            let args = [b"eval", SCRIPT, b"3", &first, &second, &third, value.as_bytes()];
            let answer = self.client.redis(&args, ANY_TIME).await;
            match answer {
                Some(Value::Simple(_)) => true,
                None => false,
                // The store was full before it had written anything.
                Some(Value::Error(error)) if error.starts_with(b"OOM ") => false,
                answer => panic!("EVAL: {answer:?}"),
            }
        } else {
            let value = Bytes::copy_from_slice(value.as_bytes());
            let append = |key| Op::command([Bytes::from("append"), key, value.clone()]);
            self.client.atomic([first, second].map(append).into()).await.is_some()
        };
        match is_done {
            true => self.record.returned(self.name, op, &Output::Done),
            false => self.record.failed(self.name, op),
        }
    }

    /// Reads both keys atomically.
    ///
    /// # Panics
    /// If their values differ.
    pub async fn get_together(&self, pair: u64) {
        let [first, second, _] = keys_of(pair);
        let op = self.record.invoke(self.name, &first, &Input::Get);
        let get = |key| Op::command(["get".to_owned(), key]);
        let read = self.client.atomic([first, second].map(get).into()).await;
        let Some(read) = read else { return self.record.failed(self.name, op) };
        let [Reply::Redis(one), Reply::Redis(other)] = &read[..] else { panic!("{read:?}") };
        assert!(one == other, "two keys that are written atomically differ: {one:?}, {other:?}");
        let output = match one {
            Value::Bulk(value) => Output::Value { value: value[..].into(), version: None },
            _ => Output::Absent,
        };
        self.record.returned(self.name, op, &output);
    }

    /// Append(key, value).
    pub async fn append(&self, key: &str, value: &str) {
        let input = Input::Append { value: value.as_bytes().into() };
        let op = self.record.invoke(self.name, key, &input);
        self.client.append(key, value).await;
        self.record.returned(self.name, op, &Output::Done);
    }

    /// Append(key, value) sent twice with the same request id, as by an application that loses the
    /// reply and retries on another node.
    ///
    /// # Panics
    /// If the answers differ.
    pub async fn append_once(&self, key: &str, value: &str) {
        let input = Input::Append { value: value.as_bytes().into() };
        let op = self.record.invoke(self.name, key, &input);
        let world = &self.record.world;
        let (name, later) = (world.below(u64::MAX), world.below(LOST_ANSWER_MS_MAX));
        let elsewhere = Client::new(world, world.shuffled());
        let again = async {
            world.sleep_ms(later).await;
            elsewhere.append_named(key, value, name).await
        };
        let answers = tokio::join!(self.client.append_named(key, value, name), again);
        elsewhere.end(world);
        match answers {
            (Some(one), Some(other)) if one != other => {
                panic!("a retry with the same request id returned {other}, not {one}")
            }
            (None, None) => self.record.failed(self.name, op),
            _ => self.record.returned(self.name, op, &Output::Done),
        }
    }

    /// Executes VGET, APPEND or SET without options. Returns `None` if the clerk crashed, in which
    /// case the outcome is unknown.
    ///
    /// # Panics
    /// If it is another operation.
    pub async fn attempt(&self, op: Op) -> Option<ClerkOutcome> {
        let args = op.call().map_or(&[][..], |call| &call.args);
        let (key, input) = match (op.kind(), args) {
            ("vget", [_, key]) => (key, Input::Get),
            ("append", [_, key, value]) => (key, Input::Append { value: value[..].into() }),
            ("set", [_, key, value]) => (key, Input::Put { value: value[..].into() }),
            _ => panic!("{op:?} is not recorded"),
        };
        let number = self.record.invoke(self.name, &String::from_utf8_lossy(key), &input);
        let outcome = self.client.attempt(op).await;
        let output = match &outcome {
            Some(ClerkOutcome::Done(Reply::Redis(Value::Integer(length)))) => {
                Output::Length(length.unsigned_abs())
            }
            Some(ClerkOutcome::Done(Reply::Redis(Value::Simple(_)))) => Output::Done,
            Some(ClerkOutcome::Done(found @ Reply::Redis(Value::Array(_) | Value::NullArray))) => {
                output_of(versioned(found).as_ref())
            }
            // The outcome stays unknown.
            _ => return outcome,
        };
        self.record.returned(self.name, number, &output);
        outcome
    }

    /// Delete(key).
    pub async fn delete(&self, key: &str) {
        let op = self.record.invoke(self.name, key, &Input::Delete);
        let present = self.client.delete(key).await;
        self.record.returned(self.name, op, &Output::Deleted { present });
    }

    /// Executes a request on a queue or a sorted set. A queue whose name begins with `x` is a
    /// stream.
    ///
    /// # Panics
    /// If the reply does not fit the request.
    pub async fn ask_collection(&self, key: &str, ask: Ask) {
        let record = &self.record;
        record.world.trace.note(format_args!("client {} asks {key}: {ask:?}", self.name));
        let place = {
            let mut state = record.state.borrow_mut();
            let invoked = state.moments.take(record.now());
            let call = Call { client: self.name, ask: ask.clone(), invoked, returned: None };
            let calls = state.collections.entry(key.into()).or_default();
            calls.push(Some(call));
            calls.len() - 1
        };
        let score;
        let args: Vec<&[u8]> = match &ask {
            Ask::Push(element) if key.starts_with(STREAM) => {
                vec![b"eval", PUSH_TO_STREAM, b"1", key.as_bytes(), element]
            }
            Ask::Pop if key.starts_with(STREAM) => {
                vec![b"eval", POP_FROM_STREAM, b"1", key.as_bytes()]
            }
            Ask::Push(element) => vec![b"rpush", key.as_bytes(), element],
            Ask::Pop => vec![b"lpop", key.as_bytes()],
            Ask::Score(member, number) => {
                score = number.to_string();
                vec![b"zadd", key.as_bytes(), score.as_bytes(), member]
            }
            Ask::PopLowest => vec![b"zpopmin", key.as_bytes()],
        };
        let answer = self.client.redis(&args, ANY_TIME).await;
        let is_refused = |answer: &Value| match answer {
            // A full store refuses new entries and new consumer groups.
            Value::Error(text) if key.starts_with(STREAM) => {
                [&b"OOM "[..], b"NOGROUP "].iter().any(|word| text.starts_with(word))
            }
            _ => false,
        };
        let answer = answer.filter(|answer| !is_refused(answer));
        let answer = answer.map(|answer| match (&ask, &answer) {
            (Ask::Push(_), Value::Integer(length)) => Answer::Length(*length as u64),
            (Ask::Pop, Value::Null) => Answer::Popped(None),
            (Ask::Pop, Value::Bulk(element)) => Answer::Popped(Some(element[..].into())),
            (Ask::Score(..), Value::Integer(new)) => Answer::New(*new == 1),
            (Ask::PopLowest, answer) => Answer::Lowest(lowest(answer)),
            _ => panic!("{ask:?}: {answer:?}"),
        });
        record.world.trace.note(format_args!("client {} hears of {key}: {answer:?}", self.name));
        let mut state = record.state.borrow_mut();
        let at = state.moments.take(record.now());
        let call = &mut state.collections.get_mut(key).expect("it was asked for")[place];
        match (answer, &mut *call) {
            (Some(answer), Some(call)) => call.returned = Some((at, answer)),
            // Below the feature level, the call has no effect.
            _ => *call = None,
        }
    }

    /// The underlying client, for keys that no other client uses.
    pub(crate) fn unrecorded(&self) -> &Client {
        &self.client
    }

    /// Whether every server supports the newest feature level.
    pub fn has_newest(&self) -> bool {
        let world = &self.record.world;
        world.servers().into_iter().all(|node| world.supports(node) >= FeatureLevel::NEWEST)
    }

    /// Pipelines a Put and a Get of a key that no other client uses.
    ///
    /// # Panics
    /// If the Get returns another value.
    pub async fn reads_its_write(&self, value: &str) {
        let key = Bytes::from(format!("own{}", self.name));
        let read = Op::command([Bytes::from("get"), key.clone()]);
        let put = Op::command([Bytes::from("set"), key, value.to_owned().into()]);
        let read = Op::Atomic { conditions: vec![], ops: vec![read] };
        let Some(outcomes) = self.client.pipeline(vec![put, read]).await else { return };
        // There is nothing to check if the feature level is too low or the disk is full.
        if let [ClerkOutcome::Done(Reply::Redis(Value::Simple(_))), ClerkOutcome::Done(read)] =
            &outcomes[..]
            && let Reply::Each(read) = read
        {
            let found = match &read[..] {
                [Reply::Redis(Value::Bulk(found))] => &found[..],
                _ => &[],
            };
            assert!(found == value.as_bytes(), "a pipeline does not read what it has written");
        }
    }

    /// Lowers the memory limit for `lasts`, so that writes that need more memory are refused
    /// without effect. Does nothing in a sharded store, whose shards may move meanwhile.
    pub fn fill_store(&self, lasts: Duration) {
        let world = self.record.world.clone();
        if world.options.sharding.is_none() && world.options.growth.is_none() {
            let operator = Client::new(&world, world.servers());
            world.spawn(async move {
                operator.limit_memory(1).await;
                tokio::time::sleep(lasts).await;
                operator.limit_memory(0).await;
            });
        }
    }

    /// Deletes a key if it holds `value`. Records a Delete on success and nothing otherwise. The
    /// store's own tests cover the comparison.
    pub async fn delete_if(&self, key: &str, value: &[u8]) {
        let op = self.record.invoke(self.name, key, &Input::Delete);
        if self.client.delete_if(key, value).await {
            self.record.returned(self.name, op, &Output::Deleted { present: true });
        } else {
            self.record.failed(self.name, op);
        }
    }

    /// The versioned Put. No other Put of the key may have the same value at the same version.
    ///
    /// # Errors
    /// The labs' errors.
    pub async fn put_at(&self, key: &str, value: &str, version: u64) -> Result<(), PutError> {
        let blob: Blob = value.as_bytes().into();
        let op = self.record.invoke(self.name, key, &Input::Cas { value: blob.clone(), version });
        let put = self.client.put_at(key, value, version).await;
        let output = match put {
            Ok(()) => Output::Stored { version: version + 1 },
            Err(PutError::NoKey) => Output::ErrNoKey,
            Err(PutError::Version) => Output::ErrVersion,
            Err(PutError::Maybe) => {
                self.record.state.borrow_mut().maybes.insert(blob);
                Output::ErrVersion
            }
        };
        self.record.returned(self.name, op, &output);
        put
    }

    /// The labs' PutAtLeastOnce. Tries `version`, then each later one until the Put succeeds.
    /// Returns the new version.
    pub async fn put_at_least_once(&self, key: &str, value: &str, mut version: u64) -> u64 {
        while let Err(error) = self.put_at(key, value, version).await {
            assert_ne!(error, PutError::NoKey, "Put({key}, {version})");
            version += 1;
        }
        version + 1
    }
}
