//! The event loop's end of a queue, which leaves no request unanswered when the node stops.

use std::ops::{Deref, DerefMut};

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;

/// A receiver that, once dropped, also drops the messages whose senders have already reserved a slot.
///
/// Tokio would keep such a message until the last sender is gone. It contains the channel for the
/// response, and its caller holds a sender, so that caller would wait for ever.
pub(super) struct DrainingReceiver<T: Send + 'static> {
    /// `None` only while it is dropped.
    receiver: Option<mpsc::Receiver<T>>,
}

impl<T: Send + 'static> DrainingReceiver<T> {
    pub(super) fn new(receiver: mpsc::Receiver<T>) -> DrainingReceiver<T> {
        DrainingReceiver { receiver: Some(receiver) }
    }
}

impl<T: Send + 'static> Deref for DrainingReceiver<T> {
    type Target = mpsc::Receiver<T>;

    fn deref(&self) -> &mpsc::Receiver<T> {
        self.receiver.as_ref().expect("it has not been dropped")
    }
}

impl<T: Send + 'static> DerefMut for DrainingReceiver<T> {
    fn deref_mut(&mut self) -> &mut mpsc::Receiver<T> {
        self.receiver.as_mut().expect("it has not been dropped")
    }
}

impl<T: Send + 'static> Drop for DrainingReceiver<T> {
    fn drop(&mut self) {
        let Some(mut receiver) = self.receiver.take() else { return };
        receiver.close();
        loop {
            match receiver.try_recv() {
                Ok(message) => drop(message),
                Err(TryRecvError::Disconnected) => return,
                Err(TryRecvError::Empty) => break,
            }
        }
        // A slot is still reserved. The node's runtime is about to end, so a thread waits for it.
        let drain = move || while receiver.blocking_recv().is_some() {};
        if let Err(error) = std::thread::Builder::new().spawn(drain) {
            tracing::warn!(%error, "cannot spawn a thread to fail the last requests");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_request_that_races_with_the_stop_fails() {
        let (sender, receiver) = mpsc::channel(1);
        let (reply, response) = oneshot::channel::<()>();
        let slot = sender.try_reserve().expect("the queue is empty");
        drop(DrainingReceiver::new(receiver));
        slot.send(reply);
        let response = tokio::time::timeout(Duration::from_secs(60), response).await;
        assert!(response.expect("the caller does not hang").is_err());
    }
}
