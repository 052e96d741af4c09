//! Former names of public items, which released versions still have.

impl crate::Wal {
    #[doc(hidden)]
    #[deprecated = "renamed to `set_low_space`"]
    pub fn set_tight(&self, is_tight: bool) {
        self.set_low_space(is_tight);
    }
}

#[cfg(any(test, feature = "testing"))]
impl crate::fault::FaultDisk {
    #[doc(hidden)]
    #[deprecated = "renamed to `fail_renames_and_removes`"]
    pub fn keep_names(&self, keep: bool) {
        self.fail_renames_and_removes(keep);
    }
}
