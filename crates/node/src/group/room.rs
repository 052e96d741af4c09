//! Whether the engine's disk has room for more, as the NOSPACE alarm has to know it. A reserve is kept back, since deletes,
//! compaction and a restart need room themselves.
//!
//! What they free does not always come back to the disk: redb keeps it in its file, and uses it again. Then the disk stays as
//! full as it was, and there is room all the same, for as many rows as the engine held when the disk ran short. That is a guess,
//! for pages are never quite full. Where it is wrong, the disk loses free space, and counts as short again while there is some
//! left.

/// A file of which less than so many percent are rows has free pages.
const FULL_FILE_PERCENT: u64 = 70;

/// What is seen of the engine and its disk, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sight {
    /// Free on the disk.
    pub free: u64,
    /// To be kept free on it.
    pub reserve: u64,
    /// What the engine's files take.
    pub files: u64,
    /// What the engine holds, and what waits for it.
    pub rows: u64,
}

/// Where there is room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    /// The disk has its reserve.
    OnDisk,
    /// It has not, but the engine's files have free pages: until they hold `rows_max`, or the disk has less than `free_min` left.
    InFiles { rows_max: u64, free_min: u64 },
    /// Nowhere, until the engine holds clearly less than `rows_max`.
    Nowhere { rows_max: u64 },
}

impl Room {
    /// At the first look after a start: the alarm tells what was known before.
    pub fn at_start(sight: Sight, is_raised: bool) -> Self {
        if is_raised || sight.free >= sight.reserve {
            return Self::OnDisk.next(sight);
        }
        Self::InFiles { rows_max: u64::MAX, free_min: sight.free / 2 }
    }

    /// At the next look.
    pub fn next(self, sight: Sight) -> Self {
        let Sight { free, reserve, files, rows } = sight;
        let rows_max = match self {
            Self::OnDisk if free >= reserve => return self,
            // Somewhat more than the reserve, so that the alarm does not come and go.
            Self::InFiles { .. } | Self::Nowhere { .. } if free >= reserve + reserve / 8 => return Self::OnDisk,
            Self::InFiles { rows_max, free_min } if rows < rows_max && free >= free_min => return self,
            Self::OnDisk => rows.max(files / 100 * FULL_FILE_PERCENT),
            Self::InFiles { .. } => rows,
            Self::Nowhere { rows_max } => rows_max,
        };
        if rows + reserve / 2 <= rows_max {
            Self::InFiles { rows_max, free_min: free / 2 }
        } else {
            Self::Nowhere { rows_max }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sight(free: u64, rows: u64) -> Sight {
        Sight { free, reserve: 100, files: 1000, rows }
    }

    #[test]
    fn what_was_freed_in_the_files_is_room_though_the_disk_stays_full() {
        let full = Room::Nowhere { rows_max: 900 };
        let freed = Room::InFiles { rows_max: 900, free_min: 45 };
        for (before, free, rows, after) in [
            (Room::OnDisk, 100, 900, Room::OnDisk),
            (Room::OnDisk, 99, 900, full),
            (Room::OnDisk, 99, 500, Room::InFiles { rows_max: 700, free_min: 49 }),
            (full, 90, 851, full),
            (full, 90, 850, freed),
            (freed, 45, 899, freed),
            (freed, 90, 900, full),
            // There were fewer free pages than it seemed.
            (freed, 44, 860, Room::Nowhere { rows_max: 860 }),
            (full, 111, 900, full),
            (full, 112, 900, Room::OnDisk),
            (freed, 112, 900, Room::OnDisk),
        ] {
            assert_eq!(before.next(sight(free, rows)), after, "{before:?} with {free} free and {rows} of rows");
        }
    }

    #[test]
    fn a_restart_neither_raises_the_alarm_nor_forgets_it() {
        assert_eq!(Room::at_start(sight(100, 900), false), Room::OnDisk);
        assert_eq!(Room::at_start(sight(90, 900), false), Room::InFiles { rows_max: u64::MAX, free_min: 45 });
        assert_eq!(Room::at_start(sight(90, 900), true), Room::Nowhere { rows_max: 900 });
        assert_eq!(Room::at_start(sight(90, 10), true), Room::InFiles { rows_max: 700, free_min: 45 });
    }
}
