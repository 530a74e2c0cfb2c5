//! Lets the async tasks of the server share one type. This makes a clean build shorter.

use std::pin::Pin;

/// Boxes a future before it is spawned. The compiler generates the task code of tokio again for each type of future.
/// All boxed futures have the same type, so that code is generated only once for them.
pub(crate) fn boxed(
    future: impl Future<Output = ()> + Send + 'static,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(future)
}
