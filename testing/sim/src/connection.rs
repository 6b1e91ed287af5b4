//! Redis clients of the simulated gateways.

use bytes::{Bytes, BytesMut};
use quorate_clerk::Outcome;
use quorate_gateway::{AnswerDecoder, Pipe, resp::encode_command};
use quorate_kvserver::{Op, Reply, Value, commands::errors::OTHER_VERSION};
use quorate_protocol::NodeId;
use quorate_runtime::Class;
use tokio::sync::{
    mpsc::{UnboundedSender, unbounded_channel},
    oneshot,
};

use crate::world::World;

/// The pause before a client tries the next server.
const RETRY_MS: u64 = 20;
/// The errors of a command that had no effect, and may succeed later.
const REFUSALS: [&str; 5] =
    ["TRYAGAIN", "CLUSTERDOWN", "REFUSED", "MISCONF", "ERR the command needs feature level"];

/// A connection to a server's gateway. It has no latency, and loses nothing.
pub struct Connection {
    pipe: Pipe,
    decoder: AnswerDecoder,
}

impl Connection {
    /// Connects to a server. Returns `None` if it runs no gateway.
    pub fn open(world: &World, node: NodeId) -> Option<Connection> {
        let pipe = world.nodes.borrow().get(&node)?.frontend.as_ref()?.connect();
        Some(Connection { pipe, decoder: AnswerDecoder::default() })
    }

    /// Makes a server end its connections, as in a planned stop.
    ///
    /// # Panics
    /// If it runs no gateway.
    pub fn stop_all(world: &World, node: NodeId) {
        world.node(node).frontend.as_ref().expect("it has a gateway").stop();
    }

    /// Sends commands in one write. Returns `None` if the connection is closed.
    pub async fn send(&self, commands: &[Vec<Bytes>]) -> Option<()> {
        let mut bytes = BytesMut::new();
        commands.iter().for_each(|words| encode_command(words, &mut bytes));
        self.pipe.write(&bytes).await.ok()
    }

    /// Waits for the next reply or message. Returns `None` if the connection is closed.
    ///
    /// # Panics
    /// If the gateway breaks the protocol.
    pub async fn receive(&mut self) -> Option<Value> {
        loop {
            if let Some(value) = self.decoder.decode().expect("the gateway speaks RESP") {
                return Some(value);
            }
            if self.pipe.read(self.decoder.buffer()).await == 0 {
                return None;
            }
        }
    }
}

/// Takes the operations of a [`Retrier`], each with the receiver of its outcome.
pub(crate) type Calls = UnboundedSender<(Op, oneshot::Sender<Outcome>)>;

/// The labs' clerk as a Redis client: it repeats a command at one server after another, as the manual advises.
pub(crate) struct Retrier {
    world: World,
    me: NodeId,
    /// The first one gets the commands.
    servers: Vec<NodeId>,
    connection: Option<Connection>,
    /// The last serial for `QUORATE.ONCE`, if the client has a session.
    serial: Option<u64>,
}

impl Retrier {
    /// Starts a client of these servers, or of all if there are none.
    pub(crate) fn spawn(world: &World, me: NodeId, servers: &[NodeId], has_session: bool) -> Calls {
        let servers = if servers.is_empty() { world.shuffled() } else { servers.to_vec() };
        let serial = has_session.then_some(0);
        let mut retrier = Retrier { world: world.clone(), me, servers, connection: None, serial };
        let (calls, mut received): (Calls, _) = unbounded_channel();
        world.spawn(async move {
            while let Some((op, mut caller)) = received.recv().await {
                tokio::select! {
                    biased;
                    () = caller.closed() => retrier.connection = None,
                    outcome = retrier.run(&op) => drop(caller.send(outcome)),
                }
            }
        });
        calls
    }

    async fn run(&mut self, op: &Op) -> Outcome {
        let Op::Redis(call) = op else { panic!("a Redis client sends only commands: {op:?}") };
        let mut words = call.args.to_vec();
        if let Some(serial) = self.serial.as_mut().filter(|_| !op.is_read()) {
            *serial += 1;
            let once = ["quorate.once".into(), self.me.to_string(), serial.to_string()];
            words.splice(..0, once.map(Bytes::from));
        }
        let mut is_in_doubt = false;
        loop {
            if self.connection.is_none() {
                self.connection = Connection::open(&self.world, self.servers[0]);
            }
            match self.attempt(words.clone()).await {
                Some(Value::Error(text))
                    if REFUSALS.iter().any(|it| text.starts_with(it.as_bytes())) => {}
                Some(Value::Error(text)) if text.starts_with(b"INDETERMINATE") => {
                    is_in_doubt = true
                }
                Some(Value::Error(text))
                    if text.starts_with(OTHER_VERSION) && is_in_doubt && self.serial.is_none() =>
                {
                    return Outcome::Maybe;
                }
                Some(value) => return Outcome::Done(Reply::Redis(value)),
                None => is_in_doubt |= self.connection.is_some(),
            }
            self.connection = None;
            self.servers.rotate_left(1);
            self.world.sleep_ms(RETRY_MS).await;
        }
    }

    /// A request or a reply that the network loses counts as a broken connection.
    async fn attempt(&mut self, words: Vec<Bytes>) -> Option<Value> {
        let (connection, server) = (self.connection.as_mut()?, self.servers[0]);
        self.world.net.cross(self.me, server, Class::Request).await?;
        connection.send(&[words]).await?;
        let reply = connection.receive().await?;
        self.world.net.cross(server, self.me, Class::Answer).await.map(|()| reply)
    }
}
