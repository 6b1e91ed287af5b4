//! Adds lines to a report that only one process may change at a time.
//!
//! ```sh
//! cargo run --example lock -- 127.0.0.1:7001,127.0.0.1:7002
//! ```

use std::time::Duration;

use quorate_client::{Client, Error, Result, Value};

/// Stores the report, unless somebody has who took the lock later. The braces keep all three keys in one shard.
const STORE: &str = "if tonumber(redis.call('GET', KEYS[2]) or 0) > tonumber(ARGV[2]) then return 0 end \
                     redis.call('MSET', KEYS[1], ARGV[1], KEYS[2], ARGV[2]) return 1";

/// Adds a line. Gives the fencing token under which that was done.
pub(crate) async fn add_line(client: &Client, line: &str) -> Result<u64> {
    let lock = client.lock("{report}:lock", Duration::from_secs(10)).await?;
    let mut report = client.get("{report}").await?.unwrap_or_default();
    report.extend_from_slice(line.as_bytes());
    report.push(b'\n');
    // This process may have stood still for longer than it had the lock: the token tells.
    let token = lock.token();
    let (keys, newest): ([&[u8]; 2], _) = ([b"{report}", b"{report}:token"], token.to_string());
    let stored = client.eval(STORE, &keys, &[&report, newest.as_bytes()]).await?;
    lock.release().await?;
    match stored {
        Value::Integer(1) => Ok(token),
        _ => Err(Error::Refused("somebody else has taken the lock meanwhile".into())),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let nodes = std::env::args().nth(1).unwrap_or("127.0.0.1:7001".into());
    let client = Client::connect(&nodes).await?;
    println!("written under the token {}", add_line(&client, "all is well").await?);
    Ok(())
}
