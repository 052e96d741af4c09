//! Pulses between this version and earlier ones, which accept only a group that is up to date, or know no pulses at all.
//! For every other group, their members get heartbeats.

use quorate_proto::fleet_v1::PulseAnswer;

/// What an earlier version reads in place of `answer`.
pub(crate) fn is_accepted(answer: PulseAnswer) -> bool {
    answer == PulseAnswer::UpToDate
}

/// The answers of a member that says only which groups it has accepted.
pub(crate) fn pulse_answers(accepted: Vec<bool>) -> Vec<PulseAnswer> {
    let answer = |is_accepted| if is_accepted { PulseAnswer::UpToDate } else { PulseAnswer::NeedsHeartbeat };
    accepted.into_iter().map(answer).collect()
}

/// The answers of a member that knows no pulses.
pub(crate) fn answers_without_pulses(groups: usize) -> Vec<PulseAnswer> {
    vec![PulseAnswer::NeedsHeartbeat; groups]
}
