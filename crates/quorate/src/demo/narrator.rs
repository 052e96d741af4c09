//! Turns process and status events into lines of narration.
//!
//! Does no I/O, and reports each state change once.

use std::time::Duration;

/// Consecutive failed polls after which a running member is reported as not responding.
const FAILED_POLLS_MAX: u32 = 4;

/// An observation about one member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub enum Event {
    /// The process was spawned.
    Started { member: usize, pid: u32 },
    /// The process exited and will be restarted after `delay`.
    Exited { member: usize, reason: String, delay: Duration },
    /// The member cannot be run or polled, so the demo must stop.
    GaveUp { member: usize, reason: String },
    /// The result of a status poll; `None` if it failed.
    Status { member: usize, status: Option<Status> },
}

/// The fields of a status response that the narration needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// The member's ID.
    pub id: u64,
    /// ID of the leader according to this member, or 0 if it knows none.
    pub leader: u64,
    /// The member's Raft term.
    pub term: u64,
}

/// Selects the colour of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    /// Recovery or a new leader.
    Good,
    /// A failure.
    Bad,
    /// Neutral information.
    Plain,
}

#[derive(Debug, Default)]
struct Member {
    name: String,
    pid: Option<u32>,
    /// The latest status, while the member is responding.
    status: Option<Status>,
    failed_polls: u32,
    /// The member has been reported as down or not responding.
    is_down: bool,
}

/// Tracks the cluster state that has been reported so far.
#[derive(Debug)]
pub struct Narrator {
    members: Vec<Member>,
    /// The last reported leader and its term.
    leader: Option<(usize, u64)>,
    /// The most recent leader, remembered while there is none.
    last_leader: Option<usize>,
}

type Line = (Tone, String);

impl Narrator {
    /// Creates a narrator for members with these names.
    pub fn new(names: Vec<String>) -> Self {
        let members = names.into_iter().map(|name| Member { name, ..Member::default() }).collect();
        Narrator { members, leader: None, last_leader: None }
    }

    /// Whether a leader is known.
    pub fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    /// The member's process ID, if it is running.
    pub fn pid(&self, member: usize) -> Option<u32> {
        self.members[member].pid
    }

    /// The leader's process ID.
    pub fn leader_pid(&self) -> Option<u32> {
        self.leader.and_then(|(member, _)| self.pid(member))
    }

    /// Returns the lines to print for an event, usually none.
    pub fn narrate(&mut self, event: Event) -> Vec<Line> {
        let mut lines = Vec::new();
        match event {
            Event::Started { member, pid } => {
                let member = &mut self.members[member];
                member.pid = Some(pid);
                member.failed_polls = 0;
                if member.is_down {
                    lines.push((Tone::Plain, format!("{} restarted, pid {pid}", member.name)));
                }
            }
            Event::Exited { member, reason, delay } => {
                let member = &mut self.members[member];
                member.pid = None;
                member.status = None;
                member.is_down = true;
                let seconds = delay.as_secs();
                lines.push((Tone::Bad, format!("{} is down: {reason}; restarting in {seconds} s", member.name)));
            }
            // The caller reports this as an error and stops the demo.
            Event::GaveUp { .. } => {}
            Event::Status { member, status: Some(status) } => {
                let member = &mut self.members[member];
                // A response can arrive after its process has exited.
                if member.pid.is_some() {
                    member.status = Some(status);
                    member.failed_polls = 0;
                    if std::mem::take(&mut member.is_down) {
                        lines.push((Tone::Good, format!("{} is back", member.name)));
                    }
                }
            }
            Event::Status { member, status: None } => {
                let member = &mut self.members[member];
                member.failed_polls += 1;
                if member.failed_polls == FAILED_POLLS_MAX && member.status.take().is_some() {
                    member.is_down = true;
                    lines.push((Tone::Bad, format!("{} is not responding", member.name)));
                }
            }
        }
        lines.extend(self.narrate_leader());
        lines
    }

    fn narrate_leader(&mut self) -> Option<Line> {
        let current = self.current_leader();
        let name = |member: usize| self.members[member].name.as_str();
        let line = match (self.leader, current) {
            (Some(reported), Some(current)) if reported == current => return None,
            (None, None) => return None,
            (Some((old, _)), None) => (Tone::Bad, format!("no leader (was {})", name(old))),
            (previous, Some((new, term))) => match previous.map(|(old, _)| old).or(self.last_leader) {
                Some(old) if old != new => {
                    (Tone::Good, format!("{} is the leader, replacing {} (term {term})", name(new), name(old)))
                }
                Some(_) => (Tone::Good, format!("{} is the leader again (term {term})", name(new))),
                None => (Tone::Good, format!("{} is the leader (term {term})", name(new))),
            },
        };
        self.last_leader = current.or(self.leader).map(|(member, _)| member);
        self.leader = current;
        Some(line)
    }

    /// The leader of the highest term that any member reports, provided that the leader itself agrees. Other members
    /// may still name a leader that has died, or has restarted as a follower.
    fn current_leader(&self) -> Option<(usize, u64)> {
        let latest =
            self.members.iter().filter_map(|member| member.status).max_by_key(|status| (status.term, status.leader))?;
        let is_leader = |status: Status| status.id == latest.leader && status.leader == latest.leader;
        let leader = self.members.iter().position(|member| member.status.is_some_and(is_leader));
        leader.map(|member| (member, latest.term))
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    /// Steps are `start 1`, `end 1`, `seen 1 LEADER TERM` and `silent 1`. Members are numbered from 1.
    fn check(script: &str, expected: Expect) {
        let mut narrator = Narrator::new(vec!["n1".into(), "n2".into(), "n3".into()]);
        let mut reported = String::new();
        for step in script.split(';').map(str::trim) {
            let words: Vec<&str> = step.split(' ').collect();
            let number = |at: usize| words[at].parse::<u64>().unwrap();
            let member = usize::try_from(number(1)).unwrap() - 1;
            let event = match words[0] {
                "start" => Event::Started { member, pid: 100 },
                "end" => Event::Exited { member, reason: "killed by signal 9".into(), delay: Duration::from_secs(3) },
                "seen" => {
                    let status = Status { id: number(1), leader: number(2), term: number(3) };
                    Event::Status { member, status: Some(status) }
                }
                "silent" => Event::Status { member, status: None },
                other => panic!("unknown step {other}"),
            };
            reported += &format!("{step}\n");
            for (tone, line) in narrator.narrate(event) {
                reported += &format!("    {tone:?}: {line}\n");
            }
        }
        expected.assert_eq(&reported);
    }

    #[test]
    fn a_leader_dies_and_comes_back() {
        check(
            "start 1; start 2; start 3; silent 1; seen 1 0 1; seen 2 2 2; seen 1 2 2; seen 3 2 2; end 2; seen 1 2 2; \
             seen 3 3 3; seen 1 3 3; start 2; silent 2; seen 2 0 2; seen 2 3 3",
            expect![[r#"
                start 1
                start 2
                start 3
                silent 1
                seen 1 0 1
                seen 2 2 2
                    Good: n2 is the leader (term 2)
                seen 1 2 2
                seen 3 2 2
                end 2
                    Bad: n2 is down: killed by signal 9; restarting in 3 s
                    Bad: no leader (was n2)
                seen 1 2 2
                seen 3 3 3
                    Good: n3 is the leader, replacing n2 (term 3)
                seen 1 3 3
                start 2
                    Plain: n2 restarted, pid 100
                silent 2
                seen 2 0 2
                    Good: n2 is back
                seen 2 3 3
            "#]],
        );
    }

    #[test]
    fn a_leader_comes_back_before_the_others_notice() {
        check(
            "start 1; start 2; start 3; seen 2 2 2; seen 1 2 2; seen 3 2 2; end 2; start 2; seen 2 0 2; seen 3 2 2; \
             seen 3 3 3; seen 2 3 3",
            expect![[r#"
                start 1
                start 2
                start 3
                seen 2 2 2
                    Good: n2 is the leader (term 2)
                seen 1 2 2
                seen 3 2 2
                end 2
                    Bad: n2 is down: killed by signal 9; restarting in 3 s
                    Bad: no leader (was n2)
                start 2
                    Plain: n2 restarted, pid 100
                seen 2 0 2
                    Good: n2 is back
                seen 3 2 2
                seen 3 3 3
                    Good: n3 is the leader, replacing n2 (term 3)
                seen 2 3 3
            "#]],
        );
    }

    #[test]
    fn leadership_moves() {
        check(
            "start 1; start 2; seen 1 1 2; seen 2 1 2; seen 2 2 3; seen 1 1 2; seen 1 2 3; seen 1 0 4; seen 2 2 5",
            expect![[r#"
                start 1
                start 2
                seen 1 1 2
                    Good: n1 is the leader (term 2)
                seen 2 1 2
                seen 2 2 3
                    Good: n2 is the leader, replacing n1 (term 3)
                seen 1 1 2
                seen 1 2 3
                seen 1 0 4
                    Bad: no leader (was n2)
                seen 2 2 5
                    Good: n2 is the leader again (term 5)
            "#]],
        );
    }

    #[test]
    fn a_member_hangs() {
        check(
            "start 1; seen 1 1 2; silent 1; silent 1; silent 1; silent 1; silent 1; seen 1 1 2",
            expect![[r#"
                start 1
                seen 1 1 2
                    Good: n1 is the leader (term 2)
                silent 1
                silent 1
                silent 1
                silent 1
                    Bad: n1 is not responding
                    Bad: no leader (was n1)
                silent 1
                seen 1 1 2
                    Good: n1 is back
                    Good: n1 is the leader again (term 2)
            "#]],
        );
    }

    #[test]
    fn a_late_response_does_not_revive_a_dead_member() {
        check(
            "start 1; seen 1 1 2; end 1; seen 1 1 2; start 1; seen 1 1 3",
            expect![[r#"
            start 1
            seen 1 1 2
                Good: n1 is the leader (term 2)
            end 1
                Bad: n1 is down: killed by signal 9; restarting in 3 s
                Bad: no leader (was n1)
            seen 1 1 2
            start 1
                Plain: n1 restarted, pid 100
            seen 1 1 3
                Good: n1 is back
                Good: n1 is the leader again (term 3)
        "#]],
        );
    }
}
