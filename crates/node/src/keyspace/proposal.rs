//! The commands that wait for the proposer, and their order.

use super::serving::Attempt;
use super::waiters::Outcome;
use crate::common::fair_share::SMALL_BYTES_MAX;
use bytes::Bytes;
use quorate_core::{Caller, Command, KeyRange, Op};
use std::collections::{BTreeSet, VecDeque};
use tokio::sync::oneshot;

/// A command from a local client.
pub(super) struct Proposal {
    pub caller: Caller,
    pub command: Command,
    /// An upper bound on its encoded size.
    pub bytes: usize,
    /// Set if its caller may withdraw it, to have another replica execute it.
    pub attempt: Option<Attempt>,
    pub reply: oneshot::Sender<Outcome>,
}

impl Proposal {
    fn is_small(&self) -> bool {
        self.bytes <= SMALL_BYTES_MAX
    }

    /// The keys that it reads or writes. `None` if it may concern any.
    fn keys(&self) -> Option<Vec<&Bytes>> {
        fn single(range: &KeyRange) -> Option<&Bytes> {
            if let KeyRange::Single(key) = range { Some(key) } else { None }
        }
        let Command::Txn(txn) = &self.command else {
            return matches!(self.command, Command::LeaseGrant { .. }).then(Vec::new);
        };
        let is_tag = |op: &Op| matches!(op, Op::Txn(nested) if nested.success.is_empty() && nested.failure.is_empty());
        let of_ops = txn.success.iter().chain(&txn.failure).filter(|op| !is_tag(op)).map(|op| match op {
            Op::Put(put) => Some(&put.key),
            Op::Range(read) => single(&read.range),
            Op::DeleteRange(delete) => single(&delete.range),
            Op::Txn(_) => None,
        });
        of_ops.chain(txn.compares.iter().map(|compare| single(&compare.range))).collect()
    }
}

/// If the commands do not fit in one batch, moves small ones to the front, so that they do not wait for a backlog of
/// large ones. They take at most half of the batch, so the large ones advance too.
///
/// Any order would be linearizable, but a program may send several commands on a key without waiting. Those keep their
/// order.
pub(super) fn let_small_commands_overtake(queue: &mut VecDeque<Proposal>, bytes_max: usize) {
    let Some(last_small) = queue.iter().rposition(Proposal::is_small) else { return };
    if queue.range(..last_small).all(Proposal::is_small) || queue.iter().map(|it| it.bytes).sum::<usize>() <= bytes_max
    {
        return;
    }
    // The keys of small commands that no overtaken command has used so far.
    let mut free: BTreeSet<_> = queue.iter().filter(|it| it.is_small()).filter_map(Proposal::keys).flatten().collect();
    let mut room = bytes_max / 2;
    let mut overtakes = Vec::new();
    for proposal in queue.range(..=last_small) {
        let Some(keys) = proposal.keys() else { break };
        let may_overtake = proposal.is_small() && proposal.bytes <= room && keys.iter().all(|key| free.contains(key));
        if may_overtake {
            room -= proposal.bytes;
        } else {
            for key in keys {
                free.remove(key);
            }
        }
        overtakes.push(may_overtake);
    }
    let mut overtakes = overtakes.into_iter();
    let (front, back): (Vec<_>, Vec<_>) = queue.drain(..).partition(|_| overtakes.next() == Some(true));
    queue.extend(front.into_iter().chain(back));
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::{DeleteRange, Txn};

    /// Deletes a key, or all keys for `*`.
    fn proposal((key, kib): (char, usize)) -> Proposal {
        let start = Bytes::from(key.to_string());
        let range = if key == '*' { KeyRange::From { start } } else { KeyRange::Single(start) };
        let command = Command::Txn(Txn::of(Op::DeleteRange(DeleteRange { range, prev_kv: false })));
        Proposal { caller: Caller::Anonymous, command, bytes: kib << 10, attempt: None, reply: oneshot::channel().0 }
    }

    #[test]
    fn small_commands_overtake_a_backlog_on_other_keys_but_do_not_starve_it() {
        for (keys, kib_max, expected) in [
            ("abcde", 1000, [100, 1, 101, 2, 3]),
            ("abcde", 100, [1, 2, 3, 100, 101]),
            ("abcde", 6, [1, 2, 100, 101, 3]),
            ("abbbe", 100, [1, 3, 100, 101, 2]),
            ("abc*e", 100, [1, 100, 101, 2, 3]),
        ] {
            let mut queue = keys.chars().zip([100, 1, 101, 2, 3]).map(proposal).collect();
            let_small_commands_overtake(&mut queue, kib_max << 10);
            assert_eq!(queue.iter().map(|it| it.bytes >> 10).collect::<Vec<_>>(), expected, "{keys} in {kib_max} KiB");
        }
    }
}
