//! Closures and values without their types, to keep the build short.
//!
//! The compiler copies a generic function for each closure that it is called with. A copy of
//! tokio's task machinery is large, and the server has dozens of queries. Boxing them costs two
//! allocations on paths that change threads anyway. ADR 27 has the measurements.

use std::any::Any;

use tokio::task::JoinError;

/// The type-erased result of a closure. The caller knows its type.
pub(crate) struct Erased(Box<dyn Any + Send>);

impl Erased {
    pub(crate) fn new(value: impl Any + Send) -> Erased {
        Erased(Box::new(value))
    }

    /// Returns the value, whose type must be the one that was given to [`Erased::new`].
    pub(crate) fn downcast<T: Any>(self) -> T {
        *self.0.downcast().expect("the caller has erased a value of this type")
    }
}

/// Runs `work` on tokio's blocking pool, and waits for it. Fails if it panics.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let work: Box<dyn FnOnce() -> Erased + Send> = Box::new(|| Erased::new(work()));
    Ok(tokio::task::spawn_blocking(work).await?.downcast())
}
