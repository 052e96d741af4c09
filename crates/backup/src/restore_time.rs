//! Estimates how long a restore takes, which decides when a base is due and is shown in listings.
//!
//! The rates are fitted to restores of generated pods and of small values on two cores.
//! `docs/concepts/PERFORMANCE.md` has the method.

use crate::catalog::Span;
use quorate_node::archive::Volume;
use std::time::Duration;

/// The time for each record, and for each byte without compression.
struct Rate {
    record_nanos: u64,
    byte_nanos: u64,
}

const INSTALL: Rate = Rate { record_nanos: 6_000, byte_nanos: 7 };
/// Includes the compactions in the log.
const REPLAY: Rate = Rate { record_nanos: 16_000, byte_nanos: 10 };

/// A listing has only the stored sizes of the objects. Pods compress by about this factor.
const COMPRESSION_FACTOR: u64 = 7;

impl Rate {
    fn time(&self, Volume { records, bytes }: Volume) -> Duration {
        Duration::from_nanos(
            records.saturating_mul(self.record_nanos).saturating_add(bytes.saturating_mul(self.byte_nanos)),
        )
    }
}

/// The time to install a base.
pub(crate) fn of_base(volume: Volume) -> Duration {
    INSTALL.time(volume)
}

/// The time to replay a part of the log.
pub(crate) fn of_log(volume: Volume) -> Duration {
    REPLAY.time(volume)
}

/// The time to restore the end of `span`, according to the names and sizes of its objects.
pub(crate) fn of_latest_point(span: &Span) -> Duration {
    let Some((base, base_bytes)) = span.bases.last() else { return Duration::ZERO };
    let segments = span.segments.iter().filter(|(segment, _)| segment.next > base.next);
    let log_bytes: u64 = segments.map(|(_, bytes)| bytes).sum();
    // A bump of the revision writes nothing, and a record takes at least a byte.
    let records = span.end_revision.get().abs_diff(base.revision.get()).min(log_bytes);
    of_base(Volume { records: 0, bytes: base_bytes.saturating_mul(COMPRESSION_FACTOR) })
        + of_log(Volume { records, bytes: log_bytes.saturating_mul(COMPRESSION_FACTOR) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::catalog;

    #[test]
    fn only_the_newest_base_and_the_log_after_it_count() {
        let time = |objects: &str| of_latest_point(&catalog(objects).spans()[0]);
        assert_eq!(time("b0 !0-3 3-5 b5 5-8"), time("!3-5 b5 5-8"));
        assert!(time("b0 !0-3 3-5 b5 5-8") < time("b0 !0-3 3-5 5-8"));
    }
}
