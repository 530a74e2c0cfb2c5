//! The open attempts of one call: usually one, and a second one if the first endpoint does not answer for a long time.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use crate::endpoint::Endpoint;
use crate::error::FailureKind;
use crate::exchange::RawAnswer;

/// A finished attempt of a call: the endpoint's index in the endpoint list, the endpoint, and the result.
type Ended = (usize, Endpoint, Result<RawAnswer, FailureKind>);

type Attempt<'a> = Pin<Box<dyn Future<Output = Ended> + Send + 'a>>;

/// The attempts of one call that still wait for an answer. Dropping this value cancels them.
#[derive(Default)]
pub(crate) struct InFlight<'a> {
    attempts: Vec<(usize, Attempt<'a>)>,
}

impl<'a> InFlight<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    /// Adds an attempt at the endpoint with this position.
    pub(crate) fn push(&mut self, position: usize, attempt: impl Future<Output = Ended> + Send + 'a) {
        self.attempts.push((position, Box::pin(attempt)));
    }

    /// The positions of the endpoints that have not answered yet.
    pub(crate) fn positions(&self) -> impl Iterator<Item = usize> + '_ {
        self.attempts.iter().map(|(position, _)| *position)
    }

    /// Waits for the first attempt that ends. If there is no attempt, this never returns.
    pub(crate) async fn next(&mut self) -> Ended {
        poll_fn(|context| {
            for at in 0..self.attempts.len() {
                if let Poll::Ready(ended) = self.attempts[at].1.as_mut().poll(context) {
                    drop(self.attempts.swap_remove(at));
                    return Poll::Ready(ended);
                }
            }
            Poll::Pending
        })
        .await
    }
}
