//! The concurrent attempts of one call: usually one, more when hedging.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use crate::endpoint::Endpoint;
use crate::error::AttemptErrorKind;
use crate::http::RawResponse;

/// The endpoint's index, the endpoint and the result.
type Finished = (usize, Endpoint, Result<RawResponse, AttemptErrorKind>);

type Attempt<'a> = Pin<Box<dyn Future<Output = Finished> + Send + 'a>>;

/// Dropping this cancels the attempts.
#[derive(Default)]
pub(crate) struct InFlight<'a> {
    /// Each attempt with the index of its endpoint, oldest first.
    attempts: Vec<(usize, Attempt<'a>)>,
    /// How many pending attempts were started before the one that finished last.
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

    pub(crate) fn push(
        &mut self,
        position: usize,
        attempt: impl Future<Output = Finished> + Send + 'a,
    ) {
        self.attempts.push((position, Box::pin(attempt)));
    }

    /// The endpoints that were asked before the attempt that finished last, and are still silent.
    pub(crate) fn overtaken(&self) -> impl Iterator<Item = usize> + '_ {
        self.attempts.iter().take(self.overtaken_len).map(|(position, _)| *position)
    }

    /// Waits for an attempt to finish; forever if there is none.
    pub(crate) async fn next(&mut self) -> Finished {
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

    /// A hedged attempt that started after the winning one must not count as failed.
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
