//! Runs the saga of Quorate's README in one process: the server, a worker and the caller.
//!
//! `cargo run -p quorate-server --example saga` keeps its trips in the directory `saga-data`.

use std::error::Error;
use std::path::Path;

use quorate_client::{Task, TaskError};
use quorate_server::Server;

async fn succeed(name: &str, task: Task) -> Result<(), TaskError> {
    println!("trip/{}: {name}", task.instance);
    Ok(())
}

async fn sold_out(task: Task) -> Result<(), TaskError> {
    println!("trip/{}: the hotel is sold out", task.instance);
    Err(TaskError::permanent("sold_out", "no room is left")) // The saga now runs backwards.
}

/// Books a trip, and returns its final state.
async fn book(data_dir: &Path) -> Result<String, Box<dyn Error>> {
    let server = Server::open(data_dir).await?;
    let client = server.client();
    client.apply("trip", include_str!("trip.toml")).await?;

    let mut worker = client.worker("trip").task("book_hotel", sold_out);
    for name in ["book_flight", "cancel_flight", "cancel_hotel"] {
        worker = worker.task(name, move |task| succeed(name, task));
    }
    let trip = client.create("trip", ()).await?;
    worker.run_until(client.wait("trip", &trip.id)).await?;

    let state = client.get("trip", &trip.id).await?.state;
    server.shutdown().await;
    Ok(state)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    println!("the trip has ended as {}", book(Path::new("saga-data")).await?);
    Ok(())
}

#[tokio::test]
async fn the_saga_of_the_readme_is_undone_if_the_hotel_is_sold_out() {
    let readme = std::fs::read_to_string("../../../README.md").unwrap();
    assert!(readme.contains(include_str!("trip.toml")));
    assert_eq!(book(tempfile::tempdir().unwrap().path()).await.unwrap(), "Failed");
}
