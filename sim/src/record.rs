//! Clients whose operations are recorded, and the judgement of what they saw.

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
    /// What was asked, in this order; `None` where it has certainly not taken effect.
    ops: Vec<Option<Operation>>,
    moments: Moments,
    clients: u64,
    /// What was asked of queues and sorted sets, by key; `None` as above.
    collections: BTreeMap<String, Vec<Option<Call>>>,
    /// Values of versioned Puts that ended as ErrMaybe. No two clients put the same value.
    maybes: BTreeSet<Blob>,
}

/// What the recorded clients of a world have asked and heard.
#[derive(Clone)]
pub struct Record {
    world: World,
    state: Rc<RefCell<State>>,
}

impl Record {
    /// Nothing yet.
    pub fn new(world: &World) -> Self {
        Record { world: world.clone(), state: Rc::default() }
    }

    /// Records what is asked through this client from now on.
    pub fn client(&self, client: Client) -> Recorded {
        self.state.borrow_mut().clients += 1;
        let name = self.state.borrow().clients;
        Recorded { client, name, record: self.clone() }
    }

    fn now(&self) -> u64 {
        self.world.elapsed().as_micros() as u64
    }

    /// A client is about to ask. Answers the number of the operation, from 1.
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

    /// It has certainly not taken effect.
    fn failed(&self, client: u64, number: usize) {
        self.world.trace.note(format_args!("client {client} hears #{number}: no effect"));
        self.state.borrow_mut().ops[number - 1] = None;
    }

    /// Judges everything that was recorded so far.
    ///
    /// # Errors
    /// If it is not linearizable, or if that cannot be found out within the checker's budget (ten
    /// to twenty seconds of one core).
    pub fn verdict(&self) -> Result<(), Violation> {
        let state = self.state.borrow();
        for (key, calls) in &state.collections {
            let calls: Vec<Call> = calls.iter().flatten().cloned().collect();
            // Of what is too hard to judge nothing is said: a run has many others.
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

    /// The same.
    ///
    /// # Panics
    /// Where [`Record::verdict`] has an error.
    pub fn check(&self) {
        if let Err(violation) = self.verdict() {
            panic!("{violation}");
        }
    }
}

/// New keys begin above all versions that were lost in their hash slot, of which a history of one key knows
/// nothing. So where something was removed no version is judged, and a versioned Put counts as one without
/// condition.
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

/// ErrMaybe means that the Put took effect, or was refused for its version, before this answer. Each version is made
/// once unless the key is removed, so a client that saw the next version shows which it was. Otherwise the history
/// allows both.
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
            // As it was recorded: refused for its version.
            Some(_) => {}
            None => op.outcome = Outcome::Unknown,
        }
    }
}

/// The time of day that clients tell, where it makes no difference.
const ANY_TIME: u64 = 1 << 50;

const PUT_FIELD_FOR: &[u8] = b"redis.call('HSET', KEYS[1], 'field', ARGV[1]) \
    return redis.call('HPEXPIRE', KEYS[1], ARGV[2], 'FIELDS', '1', 'field')";

/// How the names of queues begin that are streams, of which one group takes each entry once.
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

/// A program sends something again after so long at most.
const LOST_ANSWER_MS_MAX: u64 = 400;

/// Keys that are written together. They lie in one shard.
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
        let output = match &found {
            Some(Versioned { value, version }) => {
                Output::Value { value: value[..].into(), version: Some(version.0) }
            }
            None => Output::Absent,
        };
        self.record.returned(self.name, op, &output);
        found
    }

    /// Put(key, value).
    pub async fn put(&self, key: &str, value: &str) {
        let input = Input::Put { value: value.as_bytes().into() };
        let op = self.record.invoke(self.name, key, &input);
        self.client.put(key, value.to_string()).await;
        self.record.returned(self.name, op, &Output::Done);
    }

    /// Puts a value that lives for so long. That it goes is recorded as a Delete of which nobody knows whether it took
    /// effect, from the first moment on when it may.
    pub async fn put_for(&self, key: &str, value: &str, lives: Duration) {
        let lives_ms = lives.as_millis().to_string();
        let args = [b"set", key.as_bytes(), value.as_bytes(), b"px", lives_ms.as_bytes()];
        self.ask_to_put_for(key, value, lives, &args).await;
    }

    /// The same, of the field of a hash that belongs to the key. Then reads the field.
    pub async fn put_field_for(&self, key: &str, value: &str, lives: Duration) {
        let (key, lives_ms) = (format!("{key}:hash"), lives.as_millis().to_string());
        let [hash, text, ms] = [&key[..], value, &lives_ms].map(str::as_bytes);
        let args = [b"eval", PUT_FIELD_FOR, b"1", hash, text, ms];
        self.ask_to_put_for(&key, value, lives, &args).await;
        let op = self.record.invoke(self.name, &key, &Input::Get);
        let output = match self.client.redis(&[b"hget", hash, b"field"], ANY_TIME).await {
            Some(Value::Bulk(value)) => Output::Value { value: value[..].into(), version: None },
            Some(Value::Null) => Output::Absent,
            Some(answer) => panic!("HGET: {answer:?}"),
            None => return self.record.failed(self.name, op),
        };
        self.record.returned(self.name, op, &output);
    }

    async fn ask_to_put_for(&self, key: &str, value: &str, lives: Duration, args: &[&[u8]]) {
        let input = Input::Put { value: value.as_bytes().into() };
        let op = self.record.invoke(self.name, key, &input);
        let (record, gone) = (self.record.clone(), key.to_string());
        // It goes whether or not the client lives to hear that it is stored.
        let goes = self.record.world.spawn(async move {
            tokio::time::sleep(lives).await;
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

    /// Appends the same to two keys at one moment, by a transaction or a script. The script leaves a random number
    /// behind, too, by which replicas would differ. Only the first key is judged with the history.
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

    /// Reads both keys at one moment.
    ///
    /// # Panics
    /// If one of them lacks what was appended to both.
    pub async fn get_together(&self, pair: u64) {
        let [first, second, _] = keys_of(pair);
        let op = self.record.invoke(self.name, &first, &Input::Get);
        let get = |key| Op::command(["get".to_owned(), key]);
        let read = self.client.atomic([first, second].map(get).into()).await;
        let Some(read) = read else { return self.record.failed(self.name, op) };
        let [Reply::Redis(one), Reply::Redis(other)] = &read[..] else { panic!("{read:?}") };
        assert!(one == other, "two keys that are written at one moment differ: {one:?}, {other:?}");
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

    /// Append(key, value) by a program that has lost the answer and asks another node: it is sent twice, under one name.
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
                panic!("what was sent again under its name is answered {other}, not {one}")
            }
            (None, None) => self.record.failed(self.name, op),
            _ => self.record.returned(self.name, op, &Output::Done),
        }
    }

    /// Carries out VGET, APPEND or SET without options. `None`: the clerk crashed meanwhile,
    /// and nobody can say what has become, or will become, of it.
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
                match versioned(found) {
                    Some(Versioned { value, version }) => {
                        Output::Value { value: value[..].into(), version: Some(version.0) }
                    }
                    None => Output::Absent,
                }
            }
            // Carried out, perhaps, and nobody knows when.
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

    /// Asks something of a queue or a sorted set. A queue whose name begins with `x` is a stream.
    ///
    /// # Panics
    /// If the answer is none to that.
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
            // While the store is full nothing is added, and no group is made.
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
            // Below the feature level it has no effect.
            _ => *call = None,
        }
    }

    /// Its client, for keys that no other one uses.
    pub(crate) fn unrecorded(&self) -> &Client {
        &self.client
    }

    /// Whether every server has what the newest version has.
    pub fn has_newest(&self) -> bool {
        let world = &self.record.world;
        world.servers().into_iter().all(|node| world.supports(node) >= FeatureLevel::NEWEST)
    }

    /// Puts a value and asks for it, both at one time, as a pipeline does. Nobody else uses the key.
    ///
    /// # Panics
    /// If anything else is read.
    pub async fn reads_its_write(&self, value: &str) {
        let key = Bytes::from(format!("own{}", self.name));
        let read = Op::command([Bytes::from("get"), key.clone()]);
        let put = Op::command([Bytes::from("set"), key, value.to_owned().into()]);
        let read = Op::Atomic { conditions: vec![], ops: vec![read] };
        let Some(outcomes) = self.client.pipeline(vec![put, read]).await else { return };
        // Below the feature level, or on a full disk, there is nothing to see.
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

    /// Has an operator fill the store for so long: what would take more memory is refused, and has no effect. Not in a
    /// divided store, whose shards may move meanwhile.
    pub fn fill_store(&self, lasts: Duration) {
        let world = self.record.world.clone();
        if world.options.sharding.is_none() {
            let operator = Client::new(&world, world.servers());
            world.spawn(async move {
                operator.limit_memory(1).await;
                tokio::time::sleep(lasts).await;
                operator.limit_memory(0).await;
            });
        }
    }

    /// Deletes a key that holds this value. Recorded as a Delete if it did, and otherwise as nothing: that the
    /// value was another one is for the tests of the store.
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

    /// The labs' PutAtLeastOnce: at this version, or at the next one at which it succeeds. Gives the
    /// version that it has made.
    pub async fn put_at_least_once(&self, key: &str, value: &str, mut version: u64) -> u64 {
        while let Err(error) = self.put_at(key, value, version).await {
            assert_ne!(error, PutError::NoKey, "Put({key}, {version})");
            version += 1;
        }
        version + 1
    }
}
