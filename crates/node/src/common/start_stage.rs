//! Reports startup progress. Startup can take indefinitely long while other members are down.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// A stage that a member goes through before it starts serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum StartStage {
    /// Reading its data from disk.
    Opening,
    /// It has no data, and is requesting its identity from the other members.
    AskingOthers,
    /// Replacing its state with a copy from another member.
    Rebuilding,
    /// Comparing its data with the other members'.
    Comparing,
}

impl StartStage {
    const ALL: [Self; 4] = [Self::Opening, Self::AskingOthers, Self::Rebuilding, Self::Comparing];

    /// A human-readable reason why the member is not serving yet.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Opening => "starting: reading what is on disk",
            Self::AskingOthers => "starting: asking the other members",
            Self::Rebuilding => "rebuilding from the others",
            Self::Comparing => "starting: comparing its data with the others'",
        }
    }
}

/// The current startup stage, shared between clones.
#[derive(Clone, Debug, Default)]
pub struct StartProgress(Arc<AtomicU8>);

impl StartProgress {
    /// The current stage, or the last one once startup has finished.
    pub fn stage(&self) -> StartStage {
        // Only `enter` writes, so the index is valid.
        StartStage::ALL[usize::from(self.0.load(Relaxed))]
    }

    pub(crate) fn enter(&self, stage: StartStage) {
        self.0.store(stage as u8, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_see_the_latest_stage() {
        let progress = StartProgress::default();
        let seen = StartProgress::default();
        assert_eq!(seen.stage(), StartStage::Opening, "the initial stage");
        let seen = progress.clone();
        for stage in StartStage::ALL {
            progress.enter(stage);
            assert_eq!(seen.stage(), stage);
        }
    }
}
