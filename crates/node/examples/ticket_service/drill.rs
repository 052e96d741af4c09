//! Runs the instances as child processes, mistreats them, and checks what they print.

use crate::Result;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Kills its process when it is dropped.
struct Instance(Child);

impl Drop for Instance {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

struct Drill {
    instances: [Option<Instance>; 3],
    urls: [String; 3],
    kills: u64,
    dir: tempfile::TempDir,
}

pub fn run(minutes: usize) -> Result {
    let urls = NAMES.map(|_| format!("http://{}", quorate_testkit::free_address()));
    let mut drill = Drill { instances: [None, None, None], urls: urls.clone(), kills: 0, dir: tempfile::tempdir()? };
    drill.start(0, &[])?;
    drill.wait_for_tickets("one instance")?;
    drill.kill(0);
    (0..3).try_for_each(|index| drill.start(index, &urls))?;
    drill.wait_for_tickets("three instances")?;
    for (index, loses_disk) in [(0, false), (1, false), (2, false), (0, true)] {
        let name = NAMES[index];
        drill.kill(index);
        if loses_disk {
            fs::remove_dir_all(drill.dir.path().join(name))?;
        }
        drill.wait_for_tickets(&format!("{name} is dead"))?;
        drill.start(index, &urls)?;
        drill.wait_for_tickets(&format!("{name} is back{}", if loses_disk { " with an empty disk" } else { "" }))?;
    }
    drill.check_flat(minutes)?;
    (0..3).for_each(|index| drill.kill(index));
    drill.check_tickets()
}

impl Drill {
    fn output(&self, index: usize) -> PathBuf {
        self.dir.path().join(NAMES[index]).with_extension("tickets")
    }

    fn tickets(&self, index: usize) -> Result<Vec<u64>> {
        fs::read_to_string(self.output(index))?.lines().map(|line| Ok(line.parse()?)).collect()
    }

    fn start(&mut self, index: usize, peers: &[String]) -> Result {
        let mut command = Command::new(std::env::current_exe()?);
        command.current_dir(&self.dir).args([NAMES[index], &self.urls[index]]).args(peers);
        command.stdout(File::options().create(true).append(true).open(self.output(index))?);
        self.instances[index] = Some(Instance(command.spawn()?));
        Ok(())
    }

    fn kill(&mut self, index: usize) {
        self.instances[index] = None;
        self.kills += 1;
    }

    /// Waits until each running instance has drawn more.
    fn wait_for_tickets(&mut self, stage: &str) -> Result {
        let began = Instant::now();
        for (index, name) in NAMES.iter().enumerate() {
            let Some(mut instance) = self.instances[index].take() else { continue };
            let wanted = self.tickets(index)?.len() + 5;
            while self.tickets(index)?.len() < wanted {
                if instance.0.try_wait()?.is_some() || began.elapsed() > Duration::from_secs(120) {
                    return Err(format!("{stage}: {name} draws no tickets").into());
                }
                std::thread::sleep(Duration::from_millis(100));
            }
            self.instances[index] = Some(instance);
        }
        println!("{stage}: serving");
        Ok(())
    }

    /// Compares the peaks of the two halves of the time.
    fn check_flat(&mut self, minutes: usize) -> Result {
        let mut samples = Vec::new();
        for minute in 1..=minutes {
            std::thread::sleep(Duration::from_secs(60));
            let pids: Vec<_> = self.instances.iter().flatten().map(|instance| instance.0.id().to_string()).collect();
            let disk = total_mib(Command::new("du").arg("-sk").args(NAMES).current_dir(&self.dir))?;
            let memory = total_mib(Command::new("ps").args(["-o", "rss=", "-p", &pids.join(",")]))?;
            self.wait_for_tickets(&format!("minute {minute}, {disk} MiB of disk, {memory} MiB of memory"))?;
            samples.push([disk, memory]);
        }
        let (early, late) = samples.split_at(minutes.div_ceil(2));
        for (column, resource) in ["disk", "memory"].into_iter().enumerate() {
            let peak = |half: &[[u64; 2]]| half.iter().map(|sample| sample[column]).max().unwrap_or(0);
            assert!(peak(late) * 10 <= peak(early) * 11, "the use of {resource} has grown by more than a tenth");
        }
        Ok(())
    }

    fn check_tickets(&self) -> Result {
        let mut drawn = BTreeSet::new();
        for index in 0..3 {
            for ticket in self.tickets(index)? {
                assert!(drawn.insert(ticket), "ticket {ticket} was drawn twice");
            }
        }
        // A process can be killed between drawing a ticket and printing it.
        let unprinted = drawn.last().unwrap_or(&0) - drawn.len() as u64;
        assert!(unprinted <= self.kills, "{unprinted} tickets were skipped");
        println!("{} tickets, none twice; {unprinted} went down with the {} killed processes", drawn.len(), self.kills);
        Ok(())
    }
}

/// The sum of the sizes that a command prints in KiB.
fn total_mib(command: &mut Command) -> Result<u64> {
    let output = String::from_utf8(command.output()?.stdout)?;
    let sizes: Vec<u64> = output.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    assert_eq!(sizes.len(), NAMES.len(), "{command:?} printed {output:?}");
    Ok(sizes.iter().sum::<u64>() / 1024)
}
