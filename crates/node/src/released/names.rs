//! Former names of public items. Each is re-exported at its original path.

#[deprecated = "renamed to `WithHeader`"]
pub use crate::api::WithHeader as Answer;

#[deprecated = "renamed to `WatchMetrics`"]
pub use crate::keyspace::watch::WatchMetrics as WatchFigures;

#[deprecated = "renamed to `Address`"]
pub use crate::common::urls::Address as Place;

#[deprecated = "renamed to `address`"]
pub use crate::common::urls::address as place;

#[deprecated = "renamed to `listen_error_message`"]
pub use crate::common::urls::listen_error_message as why_not_listening;

#[deprecated = "renamed to `record`"]
pub use crate::common::stages::record as note;

#[deprecated = "renamed to `recorded`"]
pub use crate::common::stages::recorded as taken;

impl crate::keyspace::watch::WatchHub {
    #[doc(hidden)]
    #[deprecated = "renamed to `metrics`"]
    pub fn figures(&self) -> &crate::keyspace::watch::WatchMetrics {
        self.metrics()
    }
}
