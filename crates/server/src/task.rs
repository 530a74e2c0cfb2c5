//! Gives all tasks of the server the same type, to shorten a clean build.

use std::pin::Pin;

/// Boxes a future before it is spawned. The compiler generates about 300 functions of tokio for each type of task. All boxed tasks share one set.
pub(crate) fn boxed(
    future: impl Future<Output = ()> + Send + 'static,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(future)
}
