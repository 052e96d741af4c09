//! Injects disk corruption.
//!
//! Only sealed WAL segments are corrupted, because corruption at the end of the log looks like a torn write. The engine
//! file is corrupted anywhere if its pages are verified before use. Otherwise only client values are, because a corrupt
//! internal page can make redb abort the process, which here hosts every machine.

use super::keyspaces::replica_of;
use super::{Deferred, World};
use crate::plan::{Corruption, Encryption, PageCheck};
use quorate_wal::fault::{FaultDisk, SECTOR_BYTES};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SECTOR: usize = SECTOR_BYTES as usize;
const PAGE: usize = 4096;

/// An engine that receives writes flushes within this time.
const FLUSH_TIME: Duration = Duration::from_millis(1200);

impl World {
    /// Corrupts one of a machine's files, killing the process first unless `live` is set. With self-rebuild, only the
    /// engine is corrupted, because a corrupt WAL needs an operator.
    pub(super) fn corrupt(&mut self, machine: usize, kind: Corruption, selector: u64, live: bool) {
        let rebuilds = self.plan.self_rebuild;
        let named = self.named_engine(machine, selector);
        let live = live && (named.is_some() || rebuilds && !self.states.iter().any(|state| state.rebuilds));
        if !self.may_corrupt(machine, named.is_some()) {
            return;
        }
        if !live {
            self.kill(machine, Duration::from_millis(200));
        }
        let disk = &self.machines[machine].disk;
        let mut files: Vec<PathBuf> = self.machines[machine].engine_file().into_iter().collect();
        if !rebuilds {
            files.extend(sealed_segments(disk));
        }
        let Some(file) = named.as_ref().or(files.get(selector as usize % files.len().max(1))) else { return };
        let values_only = file.ends_with("engine.redb")
            && (live || self.plan.pages == PageCheck::Trusted || self.is_converted_unchecked(file));
        let Some(what) = corrupt_file(disk, file, kind, selector >> 8, values_only) else { return };
        self.record_corruption(machine, file, live, &format!("{what} of {}", file.display()));
    }

    /// For most selectors, the engine file of one of the machine's named keyspaces, if it has any.
    fn named_engine(&self, machine: usize, selector: u64) -> Option<PathBuf> {
        let files = self.replica_engines(machine);
        let selector = (selector >> 48) as usize;
        files.get(selector / 3 % files.len().max(1)).filter(|_| !selector.is_multiple_of(3)).cloned()
    }

    /// Saves an engine file, to find out later which pages were written.
    pub(super) fn schedule_misdirected_write(&mut self, machine: usize, selector: u64) {
        if let Some(file) = self.named_engine(machine, selector).or_else(|| self.machines[machine].engine_file()) {
            let before = self.machines[machine].disk.content(&file);
            self.deferred.push((self.now + FLUSH_TIME, Deferred::Misdirect(machine, selector, file, before)));
        }
    }

    /// Reverts one page written since `before`, and half of the time writes its new contents to another page. Kills the
    /// process first, because the page cache would hide this from a running one.
    pub(super) fn misdirect(&mut self, machine: usize, selector: u64, file: &Path, before: &[u8]) {
        let exists = self.machines[machine].disk.files().iter().any(|other| other == file);
        if self.healed.is_some() || !exists || !self.may_corrupt(machine, replica_of(file).is_some()) {
            return;
        }
        if self.is_converted_unchecked(file) {
            return;
        }
        self.kill(machine, Duration::from_millis(200));
        let disk = &self.machines[machine].disk;
        let now = disk.content(file);
        let pages = now.as_chunks::<PAGE>().0.iter().zip(before.as_chunks::<PAGE>().0).enumerate();
        let written: Vec<usize> = pages.filter(|(_, (new, old))| new != old).map(|(page, _)| page * PAGE).collect();
        let Some(intended) = pick(&written, selector >> 8) else { return };
        disk.overwrite(file, intended, &before[intended..intended + PAGE]);
        let landed = pick(&in_use(&now, PAGE), selector >> 32).filter(|_| selector.is_multiple_of(2));
        if let Some(at) = landed {
            disk.overwrite(file, at, &now[intended..intended + PAGE]);
        }
        self.record_corruption(
            machine,
            file,
            false,
            &format!("write to {intended} of {} misdirected to {landed:?}", file.display()),
        );
    }

    /// Whether a restart may encrypt this engine. That skips the page check of a named keyspace, which may be the only
    /// copy. A server turns redb's panic at a corrupt page into an error, but it would abort the simulator.
    fn is_converted_unchecked(&self, file: &Path) -> bool {
        self.plan.encryption == Encryption::AtRestart && replica_of(file).is_some()
    }

    fn may_corrupt(&self, machine: usize, is_named: bool) -> bool {
        let allowed = match (is_named, self.plan.self_rebuild) {
            (true, _) => self.keyspaces_can_lose_a_replica(),
            (false, true) if self.plan.autopilot.is_some() => self.can_spare(machine),
            (false, true) => self.has_rebuild_source(machine),
            (false, false) => self.can_spare(machine),
        };
        allowed && self.states[machine].member.is_some() && self.machines[machine].is_up()
    }

    fn record_corruption(&mut self, machine: usize, file: &Path, live: bool, what: &str) {
        self.log(format!("m{machine}: {what}"));
        if let Some(id) = replica_of(file) {
            self.states[machine].replica_corrupted_live |= live;
            return self.record_corrupt_replica(machine, id);
        }
        let state = &mut self.states[machine];
        let rebuilds = self.plan.self_rebuild;
        state.needs_replacement = !rebuilds;
        state.rebuilds = rebuilds;
        state.corrupted_live = live;
        state.was_corrupted |= rebuilds;
        if !rebuilds {
            // The machine's replicas go with it.
            self.record_loss();
        }
    }

    /// Whether a member other than `machine` is intact and at least as up to date as every corrupt member, so that they
    /// can rebuild from it.
    fn has_rebuild_source(&self, machine: usize) -> bool {
        let members = 0..self.plan.members;
        let corrupt = |index: usize| index == machine || self.states[index].rebuilds;
        let newest = members.clone().filter(|index| corrupt(*index)).map(|index| self.states[index].revision).max();
        let has_all = |index: usize| Some(self.states[index].revision) >= newest;
        self.replacement.is_none()
            && !self.states.iter().any(|state| state.needs_replacement || state.corrupted_live)
            && members.clone().all(|index| corrupt(index) || self.votes(index))
            && members.clone().any(|index| !corrupt(index) && has_all(index))
    }

    /// Restarts members that were corrupted while running. They may not have read the corrupt data yet, and startup
    /// reads all of it.
    pub(super) fn restart_corrupted(&mut self) {
        for index in 0..self.machines.len() {
            let state = &mut self.states[index];
            let is_corrupt =
                std::mem::take(&mut state.corrupted_live) | std::mem::take(&mut state.replica_corrupted_live);
            if is_corrupt && self.machines[index].is_up() {
                self.machines[index].kill();
                self.machines[index].start(self.now);
            }
        }
    }
}

/// All WAL segments except the newest.
fn sealed_segments(disk: &FaultDisk) -> Vec<PathBuf> {
    let is_segment = |file: &PathBuf| {
        file.extension().is_some_and(|extension| extension == "wal")
            && file.file_name().is_some_and(|name| !name.to_string_lossy().starts_with("spare"))
    };
    let mut segments: Vec<PathBuf> = disk.files().into_iter().filter(is_segment).collect();
    segments.sort();
    segments.pop();
    segments
}

/// Corrupts one location and describes the change. Returns `None` if the file has no suitable location.
fn corrupt_file(disk: &FaultDisk, file: &Path, kind: Corruption, selector: u64, values_only: bool) -> Option<String> {
    let content = disk.content(file);
    let mut offsets = in_use(&content, SECTOR);
    offsets.retain(|at| !values_only || is_padding(&content, *at));
    match (kind, pick(&offsets, selector)) {
        (Corruption::BitFlip, _) | (_, None) if values_only => {
            let mut values = value_offsets(&content);
            let one = pick(&values, selector)?;
            // One value is mostly in a free page, or is never read again.
            values.retain(|at| *at == one || (selector >> 20).is_multiple_of(2));
            values.iter().for_each(|at| disk.flip_bit(file, *at as u64 * 8));
            Some(format!("flipped a bit in {} values, including the one at {one},", values.len()))
        }
        (Corruption::BitFlip, _) | (_, None) => {
            let bit = pick(&offsets, selector)? as u64 * 8 + (selector >> 20) % (SECTOR_BYTES * 8);
            disk.flip_bit(file, bit);
            Some(format!("flipped bit {bit}"))
        }
        (Corruption::LostSector, Some(at)) => {
            disk.overwrite(file, at, &[0; SECTOR]);
            Some(format!("zeroed the sector at {at}"))
        }
        (Corruption::MisplacedSector, Some(at)) => {
            let from = (selector >> 20) as usize % (content.len() / SECTOR).max(1) * SECTOR;
            disk.overwrite(file, at, &content[from..from + SECTOR]);
            Some(format!("copied the sector at {from} to {at}"))
        }
    }
}

/// Where clients' values begin, such as `c2.117`.
fn value_offsets(content: &[u8]) -> Vec<usize> {
    let is_value =
        |start: &[u8]| start[0] == b'c' && start[1].is_ascii_digit() && start[2] == b'.' && start[3].is_ascii_digit();
    content.windows(4).enumerate().filter(|(_, start)| is_value(start)).map(|(at, _)| at).collect()
}

/// Offsets of the `size`-byte blocks that are not all zeros.
fn in_use(content: &[u8], size: usize) -> Vec<usize> {
    let blocks = content.chunks_exact(size).enumerate();
    blocks.filter(|(_, block)| block.iter().any(|byte| *byte != 0)).map(|(number, _)| number * size).collect()
}

/// Whether the sector at `at` and both its neighbours contain only the padding of a large value.
fn is_padding(content: &[u8], at: usize) -> bool {
    at >= SECTOR
        && content.get(at - SECTOR..at + 2 * SECTOR).is_some_and(|around| around.iter().all(|byte| *byte == b'.'))
}

fn pick(offsets: &[usize], selector: u64) -> Option<usize> {
    offsets.get(selector as usize % offsets.len().max(1)).copied()
}
