//! A replicated key-value service, as you would run it in production. See `README.md`.

mod api;
mod cli;
mod state;

#[tokio::main]
async fn main() -> Result<(), quorate::BoxError> {
    cli::run().await
}
