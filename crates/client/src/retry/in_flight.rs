//! The open attempts of one call: usually one, and a second one if the first endpoint does not answer for a long time.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use crate::endpoint::Endpoint;
use crate::error::AttemptErrorKind;
use crate::http::RawResponse;

/// A finished attempt of a call: the endpoint's index in the endpoint list, the endpoint, and the result.
type Ended = (usize, Endpoint, Result<RawResponse, AttemptErrorKind>);

type Attempt<'a> = Pin<Box<dyn Future<Output = Ended> + Send + 'a>>;

/// The attempts of one call that still wait for an answer. Dropping this value cancels them.
#[derive(Default)]
pub(crate) struct InFlight<'a> {
    /// The HTTP requests that still wait for an answer, oldest first. Each is paired with the index of its endpoint in the endpoint list.
    attempts: Vec<(usize, Attempt<'a>)>,
    /// The first `overtaken_len` requests in `attempts` were overtaken: they are still pending, although a request that was sent later has just finished.
    overtaken_len: usize,
}

impl<'a> InFlight<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    /// Whether an attempt waits for the endpoint at `position`.
    pub(crate) fn contains(&self, position: usize) -> bool {
        self.attempts.iter().any(|(asked, _)| *asked == position)
    }

    /// Adds an HTTP request to the pending requests of this call. `position` is the index of the request's endpoint in the endpoint list.
    pub(crate) fn push(&mut self, position: usize, attempt: impl Future<Output = Ended> + Send + 'a) {
        self.attempts.push((position, Box::pin(attempt)));
    }

    /// The indices of the endpoints that are slower than the endpoint whose attempt ended last: they were asked earlier and have not answered.
    pub(crate) fn overtaken(&self) -> impl Iterator<Item = usize> + '_ {
        self.attempts.iter().take(self.overtaken_len).map(|(position, _)| *position)
    }

    /// Waits until one of the pending HTTP requests finishes, and returns its result. If no request is pending, this waits forever.
    pub(crate) async fn next(&mut self) -> Ended {
        poll_fn(|context| {
            for at in 0..self.attempts.len() {
                if let Poll::Ready(ended) = self.attempts[at].1.as_mut().poll(context) {
                    drop(self.attempts.remove(at));
                    self.overtaken_len = at;
                    return Poll::Ready(ended);
                }
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::{AttemptErrorKind, Endpoint, InFlight};

    /// Regression test: endpoint A was slow, so the client also sent the call to endpoint B. A answered just after that, and the client wrongly
    /// counted a failure for B. Only attempts that started before the answered attempt may count as failed.
    #[tokio::test]
    async fn only_earlier_attempts_are_overtaken() {
        let mut in_flight = InFlight::default();
        in_flight.push(7, std::future::pending());
        in_flight.push(3, async {
            (3, Endpoint::parse("a:1").unwrap(), Err(AttemptErrorKind::ConnectionRefused))
        });
        in_flight.push(5, std::future::pending());
        assert_eq!(in_flight.next().await.0, 3);
        assert_eq!(in_flight.overtaken().collect::<Vec<_>>(), [7]);
    }
}
