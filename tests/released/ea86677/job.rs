//! Runs a job on one machine only, however many of them begin at the same time.
//!
//! ```sh
//! cargo run --example job -- 127.0.0.1:7001,127.0.0.1:7002 2026-12-21
//! ```

use std::time::Duration;

use quorate_client::{Client, Only, Result, SetOptions};

/// For how long it is remembered that a job was run.
const REMEMBERED: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Runs a job unless it was begun before. Tells whether it was run here.
///
/// The answer is right also when it had to be asked for twice: then a plain `SET .. NX` would find its own key, and
/// nobody would run the job.
pub(crate) async fn run_once(client: &Client, job: &str, run: impl FnOnce()) -> Result<bool> {
    let options = SetOptions { ttl: Some(REMEMBERED), only: Some(Only::IfAbsent) };
    let is_first = client.set_with(format!("job:{job}"), "begun", options).await?;
    if is_first {
        run();
    }
    Ok(is_first)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let nodes = args.next().unwrap_or("127.0.0.1:7001".into());
    let job = args.next().unwrap_or("today".into());
    let client = Client::connect(&nodes).await?;
    if !run_once(&client, &job, || println!("running {job}")).await? {
        println!("{job} was run before");
    }
    Ok(())
}
