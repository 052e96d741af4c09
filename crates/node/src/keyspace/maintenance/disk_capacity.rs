//! Estimates whether the engine's disk can take more data, for the NOSPACE alarm. A reserve is kept free because
//! deletes, compaction and restarts need space too.
//!
//! Freed space does not always return to the file system: redb keeps it in its file for reuse. The disk then stays
//! full, but the engine can hold as many rows as it did when the disk ran low. This is an estimate, because pages are
//! never completely full and files may be sparse. If it is wrong, the files grow and the disk is considered full again
//! while half of the reserve remains. Deleting enough data always restores capacity.

/// A file is assumed to have free pages if rows take up less than this percentage of it.
const FULL_FILE_PERCENT: u64 = 70;

/// The free disk space needed to clear an alarm on the basis of free pages: 1.5 times what the engine needs to write.
const FREE_BYTES_MIN: u64 = 24 << 20;

/// Measurements of the engine and its disk, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskUsage {
    /// Free disk space.
    pub free: u64,
    /// Disk space to keep free.
    pub reserve: u64,
    /// The size of the engine's files.
    pub files: u64,
    /// The size of the rows in the engine and the write buffer.
    pub rows: u64,
}

impl DiskUsage {
    /// How many bytes of rows the files can probably hold without growing.
    fn estimated_rows_max(self) -> u64 {
        self.rows.max(self.files / 100 * FULL_FILE_PERCENT)
    }
}

/// Where space for new data is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capacity {
    /// At least the reserve is free on the disk.
    OnDisk,
    /// The disk is low, but the engine's files have free pages. This lasts until the rows reach `rows_max`, or the
    /// files exceed `files_max` with less than half of the reserve free. Other disk usage, such as the log, is
    /// transient.
    InFiles { rows_max: u64, files_max: u64 },
    /// There is no space until the rows shrink well below `rows_max`.
    Exhausted { rows_max: u64 },
}

impl Capacity {
    /// The state at the first check after startup. The alarm indicates the state before the restart.
    pub fn at_start(usage: DiskUsage, is_raised: bool) -> Self {
        if is_raised || usage.free >= usage.reserve {
            return Self::OnDisk.next(usage);
        }
        Self::in_files(usage, u64::MAX)
    }

    /// The state after a new measurement.
    pub fn next(self, usage: DiskUsage) -> Self {
        match self {
            Self::OnDisk if usage.free >= usage.reserve => self,
            Self::OnDisk => Self::below_reserve(usage, usage.estimated_rows_max()),
            Self::InFiles { rows_max, files_max } => Self::after_in_files(usage, rows_max, files_max),
            Self::Exhausted { rows_max } => Self::after_exhausted(usage, rows_max),
        }
    }

    fn after_in_files(usage: DiskUsage, rows_max: u64, files_max: u64) -> Self {
        // Require a wide margin. The log's size fluctuates, and each return to `InFiles` trims the files, which blocks
        // other work.
        if usage.free >= usage.reserve * 2 {
            return Self::OnDisk;
        }
        if usage.free >= usage.reserve {
            return Self::in_files(usage, usage.estimated_rows_max());
        }
        let has_grown_into_reserve = usage.files > files_max && usage.free < usage.reserve / 2;
        if usage.rows < rows_max && !has_grown_into_reserve {
            return Self::InFiles { rows_max, files_max };
        }
        // Fewer rows than `rows_max` means that the free pages were overestimated.
        Self::below_reserve(usage, rows_max.min(usage.rows))
    }

    fn after_exhausted(usage: DiskUsage, rows_max: u64) -> Self {
        // Require a margin above the reserve, so that the alarm does not flap.
        if usage.free >= usage.reserve + usage.reserve / 8 {
            return Self::OnDisk;
        }
        // Estimate again once half of the rows are deleted. Otherwise a small `rows_max` would never recover.
        let has_halved = usage.rows <= rows_max / 2;
        let rows_that_fit = if has_halved { usage.estimated_rows_max() } else { usage.rows };
        Self::below_reserve(usage, rows_max.max(rows_that_fit))
    }

    /// The state while only the files' free pages can take more data.
    fn below_reserve(usage: DiskUsage, rows_max: u64) -> Self {
        let has_free_pages = usage.rows + usage.reserve / 2 <= rows_max;
        if has_free_pages { Self::in_files(usage, rows_max) } else { Self::Exhausted { rows_max } }
    }

    /// Updates the state given that the files held a peak of `rows` bytes since the last check.
    pub fn with_peak_usage(self, rows: u64, usage: DiskUsage) -> Self {
        match self {
            Self::Exhausted { rows_max } if rows > rows_max => Self::Exhausted { rows_max: rows }.next(usage),
            Self::OnDisk | Self::InFiles { .. } | Self::Exhausted { .. } => self,
        }
    }

    fn in_files(usage: DiskUsage, rows_max: u64) -> Self {
        let DiskUsage { free, reserve, files, .. } = usage;
        Self::InFiles { rows_max, files_max: files + free.saturating_sub(reserve / 2) }
    }

    /// Whether puts are accepted with `free` bytes on the disk. An active alarm stays until the engine can write, which
    /// needs free disk space even when it reuses pages.
    pub fn accepts_puts(self, free: u64, is_raised: bool) -> bool {
        match self {
            Self::OnDisk => true,
            Self::InFiles { .. } => !is_raised || free >= FREE_BYTES_MIN,
            Self::Exhausted { .. } => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(free: u64, files: u64, rows: u64) -> DiskUsage {
        DiskUsage { free, reserve: 100, files, rows }
    }

    #[test]
    fn free_pages_count_as_capacity_on_a_full_disk() {
        let full = Capacity::Exhausted { rows_max: 900 };
        let freed = Capacity::InFiles { rows_max: 900, files_max: 1040 };
        for (before, usage, after) in [
            (Capacity::OnDisk, usage(100, 1000, 900), Capacity::OnDisk),
            (Capacity::OnDisk, usage(99, 1000, 900), full),
            (Capacity::OnDisk, usage(99, 1000, 500), Capacity::InFiles { rows_max: 700, files_max: 1049 }),
            (full, usage(90, 1000, 851), full),
            (full, usage(90, 1000, 850), freed),
            (freed, usage(90, 1040, 899), freed),
            (freed, usage(90, 1000, 900), full),
            (full, usage(111, 1000, 900), full),
            (full, usage(112, 1000, 900), Capacity::OnDisk),
            (freed, usage(199, 1000, 950), Capacity::InFiles { rows_max: 950, files_max: 1149 }),
            (freed, usage(200, 1000, 950), Capacity::OnDisk),
        ] {
            assert_eq!(before.next(usage), after, "{before:?}, {usage:?}");
        }
    }

    #[test]
    fn file_growth_exhausts_capacity_but_transient_disk_usage_does_not() {
        let freed = Capacity::InFiles { rows_max: 900, files_max: 1040 };
        let grown = Capacity::Exhausted { rows_max: 860 };
        for (free, files, after) in [(10, 1040, freed), (50, 1041, freed), (49, 1041, grown)] {
            assert_eq!(freed.next(usage(free, files, 860)), after, "{free} free, {files} in files");
        }
        // A brief shortage must not allow the files to use the rest of the disk.
        let short = Capacity::OnDisk.next(usage(2, 1000, 500));
        assert_eq!(short, Capacity::InFiles { rows_max: 700, files_max: 1000 });
        assert_eq!(short.next(usage(60, 1001, 500)), short);
        assert_eq!(short.next(usage(49, 1001, 500)), Capacity::Exhausted { rows_max: 500 });
    }

    #[test]
    fn mostly_empty_files_override_an_earlier_estimate() {
        let full = Capacity::Exhausted { rows_max: 80 };
        assert_eq!(full.next(usage(40, 1000, 41)), full);
        assert_eq!(full.next(usage(40, 1000, 40)), Capacity::InFiles { rows_max: 700, files_max: 1000 });
        assert_eq!(full.next(usage(40, 100, 40)), full, "something else has taken the disk");
    }

    #[test]
    fn removing_a_second_generation_frees_capacity() {
        let full = Capacity::OnDisk.next(usage(99, 1000, 900)).next(usage(30, 1800, 1700));
        assert_eq!(full, Capacity::Exhausted { rows_max: 1700 });
        assert_eq!(full.next(usage(30, 1800, 900)), Capacity::InFiles { rows_max: 1700, files_max: 1800 });
    }

    #[test]
    fn a_generation_added_and_removed_between_checks_frees_capacity() {
        let after = usage(30, 1300, 900);
        let capacity = Capacity::OnDisk.next(after);
        assert_eq!(capacity.with_peak_usage(0, after), Capacity::Exhausted { rows_max: 910 });
        assert_eq!(capacity.with_peak_usage(1250, after), Capacity::InFiles { rows_max: 1250, files_max: 1300 });
    }

    #[test]
    fn a_restart_preserves_the_alarm_state_and_the_reserve() {
        assert_eq!(Capacity::at_start(usage(100, 1000, 900), false), Capacity::OnDisk);
        for (free, files_max) in [(90, 1040), (60, 1010), (40, 1000)] {
            let capacity = Capacity::at_start(usage(free, 1000, 900), false);
            assert_eq!(capacity, Capacity::InFiles { rows_max: u64::MAX, files_max });
        }
        assert_eq!(Capacity::at_start(usage(90, 1000, 900), true), Capacity::Exhausted { rows_max: 900 });
        assert_eq!(Capacity::at_start(usage(90, 1000, 10), true), Capacity::InFiles { rows_max: 700, files_max: 1040 });
    }

    #[test]
    fn an_alarm_stays_until_the_engine_can_accept_puts() {
        let freed = Capacity::InFiles { rows_max: 900, files_max: 1040 };
        assert!(freed.accepts_puts(FREE_BYTES_MIN - 1, false), "the minimum applies only to clearing an alarm");
        assert!(!freed.accepts_puts(FREE_BYTES_MIN - 1, true));
        assert!(freed.accepts_puts(FREE_BYTES_MIN, true));
    }
}
