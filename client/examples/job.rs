//! Runs a job on one machine only, even if many machines start it at the same time.
//!
//! ```sh
//! cargo run --example job -- 127.0.0.1:7001,127.0.0.1:7002 2026-12-21
//! ```

use std::time::Duration;

use quorate_client::{Client, Only, Result, SetOptions};

/// How long the store remembers that a job has run.
const REMEMBERED: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Runs a job unless it has been started before. Returns whether it ran here.
///
/// The result is correct even if the request is retried. A retried plain `SET .. NX` would find its
/// own key, and no machine would run the job.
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
