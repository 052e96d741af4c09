//! Limits how many jobs of one kind a member runs at once, without letting one keyspace starve the others.

use crate::common::error::Error;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// One keyspace's access to the member's permits. A job queues in its keyspace first, so a backlog stays there.
#[derive(Clone)]
pub(crate) struct Permits {
    keyspace: Arc<Semaphore>,
    member: Arc<Semaphore>,
    count: usize,
}

/// Released on drop.
pub(crate) struct Permit {
    _held: [OwnedSemaphorePermit; 2],
}

impl Permits {
    /// Creates the member's permits. The returned handle can take all of them.
    pub fn new(count: usize) -> Self {
        Self { keyspace: Arc::new(Semaphore::new(count)), member: Arc::new(Semaphore::new(count)), count }
    }

    /// A handle for another keyspace, which always leaves one permit to the others unless there is only one.
    pub fn share(&self) -> Self {
        Self { keyspace: Arc::new(Semaphore::new(self.count.saturating_sub(1).max(1))), ..self.clone() }
    }

    pub async fn acquire(&self) -> Result<Permit, Error> {
        let keyspace = self.keyspace.clone().acquire_owned().await.map_err(|_| Error::Stopped)?;
        let member = self.member.clone().acquire_owned().await.map_err(|_| Error::Stopped)?;
        Ok(Permit { _held: [member, keyspace] })
    }

    pub fn try_acquire(&self) -> Option<Permit> {
        let keyspace = self.keyspace.clone().try_acquire_owned().ok()?;
        Some(Permit { _held: [self.member.clone().try_acquire_owned().ok()?, keyspace] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_share_leaves_one_permit_to_the_others() {
        let default = Permits::new(3);
        let held = [default.share(), default.share(), default]
            .map(|permits| std::iter::from_fn(|| permits.try_acquire()).collect::<Vec<_>>());
        assert_eq!(held.map(|permits| permits.len()), [2, 1, 0]);
        assert!(Permits::new(1).share().try_acquire().is_some());
    }

    #[test]
    fn a_job_overtakes_the_backlog_of_another_keyspace() {
        let busy = Permits::new(1);
        let quiet = busy.share();
        let running = busy.try_acquire();
        let mut waiting = [&busy, &busy, &quiet].map(|permits| permits.acquire().boxed());
        let mut poll = || waiting.each_mut().map(|job| job.now_or_never().is_some());
        assert_eq!(poll(), [false; 3]);
        drop(running);
        assert_eq!(poll(), [false, false, true]);
    }
}
