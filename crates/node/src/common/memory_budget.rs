//! A limit on the memory that several tasks hold together.

use crate::common::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A number of bytes. Clones share it.
#[derive(Clone)]
pub(crate) struct MemoryBudget {
    used_bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl MemoryBudget {
    pub fn new(bytes_max: usize) -> Self {
        Self { used_bytes: Arc::default(), bytes_max }
    }

    /// Starts a charge of no bytes.
    pub fn charge(&self) -> Charge {
        Charge { budget: self.clone(), bytes: AtomicUsize::new(0) }
    }

    #[cfg(test)]
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }
}

/// One task's part of a budget, which is returned on drop.
pub(crate) struct Charge {
    budget: MemoryBudget,
    bytes: AtomicUsize,
}

impl Charge {
    /// Adds `bytes`. After an error, the task must free its memory and drop the charge.
    ///
    /// # Errors
    /// [`Error::AnswerTooLarge`] if this charge alone exceeds the budget. [`Error::TooManyAnswerBytes`] if all charges
    /// together do, in which case a later attempt may succeed.
    pub fn add(&self, bytes: usize) -> Result<(), Error> {
        let bytes_max = self.budget.bytes_max;
        let own = self.bytes.fetch_add(bytes, Relaxed) + bytes;
        let all = self.budget.used_bytes.fetch_add(bytes, Relaxed) + bytes;
        if own > bytes_max {
            Err(Error::AnswerTooLarge { bytes: own, bytes_max })
        } else if all > bytes_max {
            Err(Error::TooManyAnswerBytes)
        } else {
            Ok(())
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used_bytes.fetch_sub(*self.bytes.get_mut(), Relaxed);
    }
}
