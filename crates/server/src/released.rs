//! Former names of public items, which released versions still have.

use crate::config::Access;
use http::{HeaderMap, StatusCode, Uri};

impl Access {
    #[doc(hidden)]
    #[deprecated = "renamed to `check_host`"]
    pub fn refuse_host(&self, uri: &Uri, headers: &HeaderMap) -> Result<(), (StatusCode, String)> {
        self.check_host(uri, headers)
    }
}
