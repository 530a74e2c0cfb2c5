//! Lets the async tasks of the server share one type. This makes a clean build shorter.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

use axum_core::response::{IntoResponse, Response};
use quorate_api::problem::WasApplied;

use crate::problem::Failure;
use std::pin::Pin;

/// Boxes a future before it is spawned. The compiler generates the task code of tokio again for each type of future.
/// All boxed futures have the same type, so that code is generated only once for them.
pub(crate) fn boxed(
    future: impl Future<Output = ()> + Send + 'static,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(future)
}

/// Runs a handler. If it panics, the panic is logged and the client gets an error answer. This is safe, because handlers do not change the replicated
/// state directly. A panic in the node itself stops the node.
pub(crate) async fn guarded(handler: impl Future<Output = Result<Response, Failure>>) -> Response {
    let mut handler = pin!(handler);
    poll_fn(|context| {
        // `AssertUnwindSafe` is correct here: after a panic the future completes with an error, so the handler is never polled again.
        match catch_unwind(AssertUnwindSafe(|| handler.as_mut().poll(context))) {
            Ok(poll) => poll.map(IntoResponse::into_response),
            Err(_) => {
                tracing::error!("a handler panicked");
                Poll::Ready(Failure::internal(WasApplied::Unknown).into_response())
            }
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use axum_core::response::IntoResponse;
    use http_body_util::BodyExt;

    use super::guarded;

    #[tokio::test]
    async fn a_handler_that_panics_is_answered_and_says_nothing_of_it() {
        let answer = guarded(async { panic!("a secret") }).await;
        assert_eq!(answer.status(), 500);
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        let text = String::from_utf8_lossy(&body).into_owned();
        assert!(text.contains(r#""code":"internal""#) && text.contains(r#""applied":"unknown""#), "{text}");
        assert!(!text.contains("secret"), "{text}");
        let fine = guarded(async { Ok("fine".into_response()) }).await;
        assert_eq!(fine.status(), 200);
    }
}
