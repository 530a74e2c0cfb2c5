//! Owns the background tasks of a server.
//!
//! Each task has a name, and runs until it returns or the server stops. A panic in one of them stops
//! the server, because a server that has silently lost its backup or its revocation checks is worse
//! than one that restarts.
//!
//! Tasks that belong to one request or connection are not supervised. Their panics fail only that
//! request.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quorate::NodeError;
use tokio_util::sync::CancellationToken;

/// The number of threads on which an isolated task may block.
const MAX_ISOLATED_THREADS: usize = 8;

#[derive(Clone, Default)]
pub(crate) struct Supervisor {
    /// Cancelled when the server begins to shut down.
    pub(crate) stopping: CancellationToken,
    /// The first panic of a task.
    failure: Arc<OnceLock<NodeError>>,
    failed: CancellationToken,
}

impl Supervisor {
    /// Runs `task` on the server's runtime.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // With one type for all tasks, tokio's code for a task is compiled once.
        let task = self.supervise(name, Box::pin(task));
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(task));
    }

    /// Like [`spawn`](Self::spawn), for a task that requests need until they have finished. It must
    /// end by itself once the server is dropped.
    pub(crate) fn spawn_through_shutdown(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        tokio::spawn(self.supervise(name, Box::pin(task)));
    }

    /// Runs `task` on a thread and a runtime of its own. Use it for work that calls other systems,
    /// which may hang: it cannot block the server's threads, and a shutdown does not wait for it.
    pub(crate) fn spawn_isolated(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = self.supervise(name, Box::pin(task));
        let supervisor = self.clone();
        let run = move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder.enable_all().thread_name(name).max_blocking_threads(MAX_ISOLATED_THREADS);
            match builder.build() {
                Ok(runtime) => {
                    runtime.block_on(supervisor.stopping.run_until_cancelled(task));
                    runtime.shutdown_background();
                }
                Err(error) => supervisor.fail_to_start(name, &error),
            }
        };
        if let Err(error) = std::thread::Builder::new().name(name.to_owned()).spawn(run) {
            self.fail_to_start(name, &error);
        }
    }

    /// Waits until a task has failed, and returns the cause.
    pub(crate) async fn failed(&self) -> NodeError {
        self.failed.cancelled().await;
        self.failure.get().expect("the cause is set first").clone()
    }

    fn supervise(
        &self,
        name: &'static str,
        task: BoxFuture<'static, ()>,
    ) -> impl Future<Output = ()> + use<> {
        let supervisor = self.clone();
        async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let message = text.or_else(|| panic.downcast_ref::<&str>().copied());
                supervisor.fail(name, message.unwrap_or("no message").to_owned());
            }
        }
    }

    fn fail_to_start(&self, name: &'static str, error: &io::Error) {
        self.fail(name, format!("cannot start it: {error}"));
    }

    fn fail(&self, name: &'static str, message: String) {
        tracing::error!(task = name, message, "a background task has failed, so the server stops");
        self.failure.get_or_init(|| NodeError::Panicked { component: name, message, skip: None });
        self.failed.cancel();
        self.stopping.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_stops_the_server_and_names_the_task() {
        let supervisor = Supervisor::default();
        supervisor.spawn("finished", async {});
        supervisor.spawn_isolated("backup", async { panic!("out of {}", "luck") });

        let failure = supervisor.failed().await.to_string();
        assert!(failure.ends_with("the backup thread panicked: out of luck"), "{failure}");
        supervisor.stopping.cancelled().await;
    }

    #[tokio::test]
    async fn a_blocked_isolated_task_delays_no_other() {
        let supervisor = Supervisor::default();
        let (release, released) = std::sync::mpsc::channel();
        let (done, is_done) = tokio::sync::oneshot::channel();
        supervisor.spawn_isolated("blocked", async move { done.send(released.recv()).unwrap() });
        supervisor.spawn("other", async move { release.send(()).unwrap() });

        assert_eq!(is_done.await, Ok(Ok(())));
    }
}
