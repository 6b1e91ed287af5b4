//! The replica's side of PSYNC, on one thread for each master.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Write},
    sync::{Weak, mpsc::SyncSender},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_rdb::aof::read_command;

use super::{
    changes::Position,
    error::{Fatal, Interruption, Stop},
    info::{ask, info},
    login::TIMEOUT,
    replies::bytes,
};
use crate::{
    clock,
    remote::{Client, encoded},
};

const ACK_EVERY: Duration = Duration::from_millis(200);

/// The rare events are boxed, since their queue allocates all its places at once.
pub(super) enum Event {
    /// This many more bytes of the snapshot have arrived.
    Download(u64),
    /// The snapshot, and the position at which it was taken.
    Snapshot(File, Box<Position>),
    /// A command, and the offset of its end.
    Command(Vec<Bytes>, u64),
    End(Box<Stop>),
}

/// Starts replicating after `position`, or with a snapshot. The thread ends when `owner` is gone.
pub(super) fn spawn(
    client: Client,
    master: usize,
    position: Option<Position>,
    events: SyncSender<(usize, Event)>,
    owner: Weak<()>,
) {
    std::thread::spawn(move || {
        let address = client.address().to_string();
        let link = Link { client, owner, is_online: false, last_ack: clock::now() };
        let emit =
            |event| events.send((master, event)).map_err(|_| io::ErrorKind::BrokenPipe.into());
        let stop = replicate(BufReader::with_capacity(1 << 16, link), position, &emit)
            .unwrap_or_else(|error| Interruption::LinkEnded { address, error }.into());
        emit(Event::End(Box::new(stop)))
    });
}

/// Makes the master close `link` when it shuts down. The thread ends when `owner` is dropped.
///
/// At shutdown, Redis 7 waits ten seconds for a replica that has not acknowledged everything.
/// Container runtimes kill it after the same ten seconds, before it has saved. The link may be
/// blocked, so this needs its own connection and thread.
pub(super) fn leave_at_shutdown(
    link: &mut Client,
    mut watcher: Client,
    owner: Weak<()>,
) -> Result<(), Stop> {
    let id = match ask(link, &[b"CLIENT", b"ID"]) {
        // A user without this right can still follow.
        Err(Stop::Fatal(_)) => return Ok(()),
        reply => bytes(&reply?),
    };
    std::thread::spawn(move || {
        while owner.strong_count() > 0 {
            let ends = info(&mut watcher, "server").is_ok_and(|info| info.is_shutting_down());
            // Redis has paused its writes, and the import uses this time to copy the last ones.
            clock::pause(ACK_EVERY);
            if ends {
                // The server may have exited already.
                let _ = ask(&mut watcher, &[b"CLIENT", b"KILL", b"ID", &id]);
            }
        }
    });
    Ok(())
}

type Emit<'a> = &'a dyn Fn(Event) -> io::Result<()>;

fn replicate(
    mut input: BufReader<Link>,
    position: Option<Position>,
    emit: Emit<'_>,
) -> io::Result<Stop> {
    // Valkey 9 sends field deadlines only to a replica of its version. Redis rejects this option.
    input.get_mut().send(&[b"REPLCONF", b"version", b"9.0.0"])?;
    read_line(&mut input)?;
    input.get_mut().send(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
    let mut reply = read_line(&mut input)?;
    if reply == "+OK" {
        let (id, next) = position
            .as_ref()
            .map_or(("?", "-1".into()), |at| (&at.id, (at.offset + 1).to_string()));
        input.get_mut().send(&[b"PSYNC", id.as_bytes(), next.as_bytes()])?;
        reply = read_line(&mut input)?;
    }
    if let Some(error) = reply.strip_prefix('-') {
        let error =
            format!("{error}; if this server allows no replicas, import an RDB file instead");
        return Ok(Stop::of_reply(input.get_ref().client.address(), &error));
    }
    let mut offset = match (&reply.split(' ').collect::<Vec<_>>()[..], position) {
        // With a new replication id, the server may lack writes that the import has already copied.
        (["+CONTINUE", id], Some(position)) if *id == position.id => position.offset,
        (["+FULLRESYNC", id, offset], None) => {
            let offset = offset.parse().map_err(io::Error::other)?;
            match download(&mut input, emit)? {
                Ok(file) => emit(Event::Snapshot(
                    file,
                    Box::new(Position { id: id.to_string(), offset, ..Position::default() }),
                ))?,
                Err(error) => {
                    return Ok(Fatal::SnapshotUnsaved(error).into());
                }
            }
            offset
        }
        _ => return Err(io::Error::other("the server no longer has the missing commands")),
    };
    input.get_mut().is_online = true;
    loop {
        let args = read_command(&mut input, &mut offset).map_err(io::Error::other)?;
        emit(Event::Command(args.ok_or_else(closed)?, offset))?;
    }
}

/// Saves the snapshot at full speed, since the master buffers all writes meanwhile. The outer error
/// comes from the link, and the inner one from the disk.
fn download(input: &mut BufReader<Link>, emit: Emit<'_>) -> io::Result<io::Result<File>> {
    // The master gives either the length, or a mark that it repeats at the end.
    let header = read_line(input)?;
    let mark = header.strip_prefix("$EOF:").map(str::as_bytes);
    let mut left = match mark {
        Some(_) => u64::MAX,
        None => header.trim_start_matches('$').parse().map_err(io::Error::other)?,
    };
    let (mut file, mut tail) = (tempfile::tempfile(), vec![]);
    while left > 0 && file.is_ok() && mark.is_none_or(|mark| !tail.ends_with(mark)) {
        let chunk = input.fill_buf()?;
        let length = left.min(chunk.len() as u64) as usize;
        if length == 0 {
            return Err(closed());
        }
        file = file.and_then(|mut file| file.write_all(&chunk[..length]).map(|()| file));
        tail.drain(..tail.len().saturating_sub(header.len()));
        tail.extend(&chunk[length.saturating_sub(header.len())..length]);
        input.consume(length);
        left -= length as u64;
        emit(Event::Download(length as u64))?;
    }
    Ok(file)
}

/// Skips the empty lines that a master sends while it prepares a snapshot.
fn read_line(input: &mut impl BufRead) -> io::Result<String> {
    loop {
        let mut line = String::new();
        if input.take(4096).read_line(&mut line)? == 0 {
            return Err(closed());
        }
        if !line.trim().is_empty() {
            return Ok(line.trim().into());
        }
    }
}

fn closed() -> io::Error {
    io::Error::other("the server has closed the connection")
}

/// A connection that sends heartbeats while it is being read. The heartbeats acknowledge no data,
/// because WAIT and FAILOVER must not count the import as a replica.
struct Link {
    client: Client,
    owner: Weak<()>,
    is_online: bool,
    last_ack: Instant,
}

impl Link {
    fn send(&mut self, args: &[&[u8]]) -> io::Result<()> {
        self.client.send(&encoded(args))
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let start = clock::now();
        while start.elapsed() < TIMEOUT && self.owner.strong_count() > 0 {
            if self.is_online && self.last_ack.elapsed() >= ACK_EVERY {
                self.last_ack = clock::now();
                self.send(&[b"REPLCONF", b"ACK", b"0"])?;
            }
            if let Some(result) = self.client.read_bytes(buffer, ACK_EVERY) {
                return result;
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}
