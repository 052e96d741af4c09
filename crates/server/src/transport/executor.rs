//! Runs the requests of one HTTP/2 connection within the connection's own task.
//!
//! With a task per request, the connection's task often runs concurrently and sends each part of a response separately,
//! at a measured 1.8 socket writes per request. Here, requests that arrive together are polled together, and all ready
//! output goes out in one write. Different connections still run in parallel, and a busy one
//! [overflows](super::overflow) to other tasks.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use futures::task::AtomicWaker;
use hyper::rt::Executor;
use std::pin::Pin;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

struct Request(Pin<Box<dyn Future<Output = ()> + Send>>);

impl Future for Request {
    type Output = ();

    /// Once tokio's budget for the task is spent, no request can progress. `FuturesUnordered` stops only for requests that
    /// wake themselves at once, and would otherwise poll every ready request each time that a few finish.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if !tokio::task::coop::has_budget_remaining() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.0.as_mut().poll(context)
    }
}

/// Queues a future to run in the connection's task. Clones belong to the same connection.
#[derive(Clone, Default)]
pub struct InlineExecutor {
    arrived: Arc<Mutex<Vec<Request>>>,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for InlineExecutor {
    fn execute(&self, request: F) {
        self.arrived.lock().unwrap_or_else(PoisonError::into_inner).push(Request(Box::pin(request)));
    }
}

impl InlineExecutor {
    fn take(&self) -> Vec<Request> {
        std::mem::take(&mut *self.arrived.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for InlineTasks {
    fn drop(&mut self) {
        // Queued requests hold a clone of the executor, so this breaks a reference cycle.
        drop(self.executor.take());
    }
}

/// The waker shared by a connection and its requests.
///
/// While requests are being polled, it only records wakeups. Every response wakes the connection, which is polled next
/// anyway, so waking the task would cause a redundant poll.
#[derive(Default)]
struct TaskWaker {
    task: AtomicWaker,
    state: AtomicU8,
}

/// Requests are being polled.
const BUSY: u8 = 1;
/// A wakeup has occurred since polling began.
const WOKEN: u8 = 2;

impl TaskWaker {
    fn begin(&self) {
        self.state.store(BUSY, Relaxed);
    }

    /// Returns whether a wakeup occurred since `begin`.
    fn end(&self) -> bool {
        self.state.swap(0, AcqRel) & WOKEN > 0
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, AcqRel) & BUSY == 0 {
            self.task.wake();
        }
    }
}

/// The in-flight requests of one connection. Dropping this cancels them.
pub struct InlineTasks {
    executor: InlineExecutor,
    running: FuturesUnordered<Request>,
    wakes: Arc<TaskWaker>,
    /// `wakes` as a [`Waker`].
    waker: Waker,
}

impl InlineTasks {
    /// Creates an empty set that receives its requests from `executor`.
    pub fn new(executor: InlineExecutor) -> Self {
        let wakes = Arc::<TaskWaker>::default();
        Self { executor, running: FuturesUnordered::new(), waker: Waker::from(Arc::clone(&wakes)), wakes }
    }

    /// Polls `connection` and the requests it spawns. Ready once the connection ends.
    pub fn poll_with<C: Future>(&mut self, mut connection: Pin<&mut C>, context: &mut Context<'_>) -> Poll<C::Output> {
        self.wakes.task.register(context.waker());
        let mut inner = Context::from_waker(&self.waker);
        let mut may_repoll = true;
        loop {
            if let Poll::Ready(end) = connection.as_mut().poll(&mut inner) {
                return Poll::Ready(end);
            }
            self.wakes.begin();
            let arrived = self.executor.take();
            let mut again = !arrived.is_empty();
            self.running.extend(arrived);
            while let Poll::Ready(Some(())) = self.running.poll_next_unpin(&mut inner) {
                again = true;
            }
            let woken = self.wakes.end();
            // Poll the connection again to send the new responses. Stream output needs that too, but a stream may never
            // run dry, so it gets one extra round before yielding to other tasks.
            if again {
                continue;
            }
            if !woken {
                return Poll::Pending;
            }
            if !std::mem::take(&mut may_repoll) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }
}

/// Polls `future` only after its own waker fires. Use it in a task that is polled far more often for other reasons.
pub async fn poll_on_wake<F: Future>(future: F) -> F::Output {
    FuturesUnordered::from_iter([future]).select_next_some().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, poll_fn};
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;
    use tokio::sync::oneshot;

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[tokio::test]
    async fn many_ready_requests_are_each_polled_about_once() {
        const REQUESTS: usize = 10_000;
        let executor = InlineExecutor::default();
        let polls = Arc::new(AtomicUsize::new(0));
        let (running, mut all_finished) = tokio::sync::mpsc::channel::<()>(1);
        for running in vec![running; REQUESTS] {
            let polls = Arc::clone(&polls);
            let mut work = Box::pin(tokio::task::coop::consume_budget());
            executor.execute(poll_fn(move |context| {
                let _running = &running;
                polls.fetch_add(1, Relaxed);
                work.as_mut().poll(context)
            }));
        }
        let mut requests = InlineTasks::new(executor);
        let connection = async move {
            let mut connection = pin!(all_finished.recv());
            poll_fn(|context| requests.poll_with(connection.as_mut(), context)).await
        };
        tokio::spawn(connection).await.unwrap();
        assert!((REQUESTS..2 * REQUESTS).contains(&polls.load(Relaxed)), "{polls:?}");
    }

    #[test]
    fn the_task_is_woken_only_when_work_remains() {
        let wakes = Arc::new(Wakes::default());
        let task = Waker::from(Arc::clone(&wakes));
        let executor = InlineExecutor::default();
        let mut requests = InlineTasks::new(executor.clone());
        // As in h2, a request with data to send wakes the connection.
        let sender = Arc::new(AtomicWaker::new());
        let mut connection = pin!(poll_fn(|context| {
            sender.register(context.waker());
            Poll::<()>::Pending
        }));
        let mut run = || {
            assert!(requests.poll_with(connection.as_mut(), &mut Context::from_waker(&task)).is_pending());
            wakes.0.swap(0, Relaxed)
        };
        executor.execute(pending::<()>());
        assert_eq!(run(), 0, "a pending request causes no wakeup");
        let responder = Arc::clone(&sender);
        executor.execute(async move { responder.wake() });
        assert_eq!(run(), 0, "the response is sent in the same poll");

        let (part, (trigger, receiver)) = (Arc::clone(&sender), oneshot::channel::<()>());
        executor.execute(async move {
            let _ = receiver.await;
            part.wake();
            pending::<()>().await;
        });
        assert_eq!(run(), 0);
        trigger.send(()).unwrap();
        assert_eq!(run(), 1, "only the channel wakes the task; the data is sent in the same poll");

        let parts = Arc::clone(&sender);
        executor.execute(poll_fn(move |context| {
            parts.wake();
            context.waker().wake_by_ref();
            Poll::Pending
        }));
        assert_eq!(run(), 1, "an endless stream yields and is rescheduled");
    }
}
