//! Wakes a task of an idle runtime with one of its threads instead of two.
//!
//! A tokio worker that another thread has woken for a task wakes a second worker, in case more tasks follow. One that
//! gets its task from I/O does not. The node wakes a connection for every response and watch event, so while all workers
//! sleep, it does that through a pipe.

use parking_lot::Mutex;
use std::cell::OnceCell;
use std::io::{self, PipeWriter, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Waker;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::runtime::{Builder, Runtime};

thread_local! {
    static OWN: OnceCell<Arc<Doorbell>> = const { OnceCell::new() };
}

/// The doorbell of one runtime.
pub struct Doorbell {
    /// Only a hint: either way of waking works at any time.
    sleeping_workers: AtomicUsize,
    workers: AtomicUsize,
    /// The pipe gets one byte when this stops being empty, so a write never blocks. It has a task at most once for each
    /// time that the task was polled.
    waiting: Mutex<Vec<Waker>>,
    pipe: PipeWriter,
}

impl Doorbell {
    /// Builds a runtime that has a doorbell, and whose threads start with `on_thread_start`.
    pub fn build_runtime(builder: &mut Builder, on_thread_start: fn()) -> io::Result<Runtime> {
        let (reader, pipe) = io::pipe()?;
        let workers = AtomicUsize::new(usize::MAX);
        let bell = Arc::new(Self { sleeping_workers: AtomicUsize::new(0), workers, waiting: Mutex::default(), pipe });
        let [starting, parking, unparking] = [(); 3].map(|()| Arc::clone(&bell));
        let runtime = builder
            .on_thread_start(move || {
                OWN.with(|own| _ = own.get_or_init(|| Arc::clone(&starting)));
                on_thread_start();
            })
            .on_thread_park(move || _ = parking.sleeping_workers.fetch_add(1, Relaxed))
            .on_thread_unpark(move || _ = unparking.sleeping_workers.fetch_sub(1, Relaxed))
            .build()?;
        bell.workers.store(runtime.metrics().num_workers(), Relaxed);
        let reader = {
            let _context = runtime.enter();
            pipe::Receiver::from_owned_fd(reader.into())?
        };
        runtime.spawn(bell.answer(reader));
        Ok(runtime)
    }

    /// The doorbell of the runtime that this thread belongs to, if it has one.
    pub fn current() -> Option<Arc<Self>> {
        OWN.with(|own| own.get().cloned())
    }

    /// Wakes a task of this runtime.
    pub fn wake(&self, task: Waker) {
        let is_idle = self.sleeping_workers.load(Relaxed) == self.workers.load(Relaxed);
        // A sleeping worker itself wakes the tasks whose sockets and timers are ready.
        if !is_idle || OWN.try_with(|own| own.get().is_some()).unwrap_or(true) {
            return task.wake();
        }
        let mut waiting = self.waiting.lock();
        waiting.push(task);
        let is_first = waiting.len() == 1;
        drop(waiting);
        if is_first && (&self.pipe).write_all(&[0]).is_err() {
            self.wake_waiting();
        }
    }

    async fn answer(self: Arc<Self>, mut pipe: pipe::Receiver) {
        // A short read tells tokio that the pipe is empty, which saves a second one.
        while pipe.read(&mut [0; 2]).await.is_ok() {
            self.wake_waiting();
        }
    }

    fn wake_waiting(&self) {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_testkit::wait::{WAIT_TIMEOUT, eventually_blocking};
    use std::future::poll_fn;
    use std::sync::mpsc;
    use std::task::Poll;

    #[test]
    fn a_task_is_woken_whether_the_workers_sleep_or_one_is_stuck() {
        let runtime =
            Doorbell::build_runtime(Builder::new_multi_thread().worker_threads(2).enable_io(), || ()).unwrap();
        let (polled, polls) = mpsc::channel();
        runtime.spawn(poll_fn(move |context| {
            polled.send((Doorbell::current().unwrap(), context.waker().clone())).unwrap();
            Poll::<()>::Pending
        }));
        let next_poll = || polls.recv_timeout(WAIT_TIMEOUT).unwrap();
        for _ in 0..20 {
            let (bell, task) = next_poll();
            eventually_blocking("the workers to sleep", || bell.sleeping_workers.load(Relaxed) == 2);
            bell.wake(task);
        }

        let (bell, task) = next_poll();
        let (stuck, is_stuck) = mpsc::sync_channel(0);
        runtime.spawn(async move { [stuck.send(()), stuck.send(())] });
        is_stuck.recv().unwrap();
        bell.wake(task);
        let _polled = next_poll();
        drop(is_stuck);
    }
}
