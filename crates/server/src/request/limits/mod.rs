//! The limits on requests, and how calls are charged to the [budget](quorate_node::budget) or wait for room. They are
//! independent of the protocol.

mod account;
mod calls;
mod payer;
mod queue;
mod strangers;

pub use account::{Account, Direction, Hold, OpenStream};
pub use calls::{Load, connections_max, open_calls, take_call, take_login, with_call_caps};
pub use payer::{Payer, Received, SMALL_RESPONSE_BYTES_MAX};
pub use queue::{Place, Queue, Refusal};
pub use strangers::Strangers;

use quorate_node::budget::Shortage;
pub use quorate_proto::limit::Limit;

/// Tells a full cap from a lack of memory.
pub trait OrMemory {
    /// The limit that has refused a charge whose cap is this one.
    fn or_memory(self, shortage: Shortage) -> Limit;
}

impl OrMemory for Limit {
    fn or_memory(self, shortage: Shortage) -> Limit {
        if shortage == Shortage::Memory { Self::Memory } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Status;

    #[test]
    fn a_rejection_has_the_etcd_message_and_names_its_flag() {
        for (index, limit) in Limit::ALL.into_iter().enumerate() {
            assert_eq!(limit as usize, index);
            let rejection = limit.rejection();
            assert_eq!(rejection.message(), "etcdserver: too many requests");
            assert_eq!(rejection.metadata().get("quorate-limit").unwrap(), limit.label());
            assert_eq!(Limit::of(&rejection), limit.is_counted().then_some(limit));
            let has_flag = !limit.raises_alarm() && !matches!(limit, Limit::Backlog | Limit::Rate);
            assert_eq!(crate::config::flags::find(limit.flag()).is_some(), has_flag, "{limit:?}");
            assert_eq!(limit.label() == limit.flag(), limit != Limit::ResponseBytes);
        }
        assert_eq!(Limit::of(&Status::unavailable("etcdserver: no leader")), None);
        let reason = "etcdserver: too many requests: too many watchers on this stream (--max-watchers-per-stream)";
        assert_eq!(Limit::of_watcher(reason), Some(Limit::WatchersPerStream));
        assert_eq!(Limit::of_watcher("mvcc: watcher range is empty"), None);
    }
}
