//! Counts visits from several tasks. Each counts once, whatever happens to nodes and connections meanwhile.
//!
//! ```sh
//! cargo run --example counter -- 127.0.0.1:7001,127.0.0.1:7002
//! ```

use quorate_client::{Client, Result};

/// Counts `visits` visits from each of `tasks` tasks. Gives the number of all there have been.
pub(crate) async fn count(client: &Client, tasks: usize, visits: usize) -> Result<i64> {
    let tasks: Vec<_> = (0..tasks).map(|_| tokio::spawn(visit(client.clone(), visits))).collect();
    for task in tasks {
        task.await.expect("it only counts")?;
    }
    client.incr("visits", 0).await
}

async fn visit(client: Client, times: usize) -> Result<()> {
    for _ in 0..times {
        client.incr("visits", 1).await?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let nodes = std::env::args().nth(1).unwrap_or("127.0.0.1:7001".into());
    let client = Client::connect(&nodes).await?;
    println!("{} visits", count(&client, 10, 100).await?);
    Ok(())
}
