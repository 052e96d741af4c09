//! The pure rule for who serves a call. In this order: this replica if it is fit; a fit replica, in one hop; this replica
//! if it can serve at all; nobody, and then the client is told in a way that makes it try another member.

use super::Contact;

/// This member's replica of the call's keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaState {
    /// Its disks and links keep up with those of the others.
    Fit,
    /// It works, but is much slower than the others.
    Slow,
    /// Its disk hangs, or its links are broken.
    Unfit,
    /// Its disk is full, and a majority has reported free space. It takes no entries, so it seems cut off.
    Full,
    /// It rejects calls with a reason that its clients must see: it is a learner, or is held, quarantined or stopped.
    OutOfService,
    /// The member has none that serves.
    Absent,
}

/// What a call needs from a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// No quorum: status, a snapshot or a serializable read.
    Nothing,
    /// A write or a linearizable read.
    Quorum,
    /// A login. etcd's Go client makes one for each new stream, and `no leader` there ends a watch for good.
    Login,
    /// The latest changes, for as long as a stream is open.
    Stream,
    /// A lease renewal, whose client needs time to try another member before the lease expires.
    Renewal {
        /// Whether it has waited for an election timeout.
        is_overdue: bool,
        /// Whether an election has reached this replica. Its winner restarts every lease, so a renewal can wait for it.
        is_electing: bool,
    },
}

/// Who makes a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// etcd's Go client, which can be [sent away](Refusal::SendAway).
    Go,
    /// Any other program on the network.
    Other,
    /// The embedding program, which has no other member to try.
    Embedded,
}

/// What the rule knows about a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    /// What it needs.
    pub need: Need,
    /// Who makes it.
    pub client: Client,
    /// Whether it has asked to fail while there is no leader.
    pub requires_leader: bool,
    /// Whether this replica has begun to execute it.
    pub is_accepted: bool,
}

/// What is known about the keyspace's other replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// One of them may be fit to serve the call.
    Untried,
    /// None is fit and reachable, or the call concerns this replica.
    Declined,
    /// None has taken the call even as a [last resort](Route::LastResort).
    Exhausted,
    /// They have declined it, and the processes of so many have ended that no member can have a leader.
    Gone,
}

/// Who serves a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// This replica.
    Here,
    /// Another replica, if that is fit. A call that was forwarded goes back to its sender instead.
    Elsewhere,
    /// Another replica, fit or not.
    LastResort,
    /// It is too early to tell, so ask again soon.
    Wait,
    /// Nobody here.
    Refuse(Refusal),
}

/// How a client is told that this member cannot serve it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// With the one error after which etcd's Go client repeats even a write, on its next endpoint.
    SendAway,
    /// With etcd's `no leader`.
    NoLeader,
    /// With a timeout. After `no leader`, some clients give up their leases.
    ConnectionLost,
}

/// Decides who serves a call. For an absent replica, `contact` is that of the member as a whole.
pub(crate) fn who_serves(replica: ReplicaState, contact: Contact, demand: Demand, others: Others) -> Route {
    let is_cut_off = contact >= Contact::CutOff;
    // A call that is already waiting outlasts an election.
    let misses_leader = contact == Contact::Leaderless && demand.requires_leader && !demand.is_accepted;
    let is_blocked = misses_leader || is_cut_off && (demand.need != Need::Nothing || demand.requires_leader);
    let is_overdue = matches!(demand.need, Need::Renewal { is_overdue: true, .. });
    // Many clients do not resume a stream, and would rather have late events than none.
    let keeps_stream = demand.is_accepted && demand.need == Need::Stream && demand.client == Client::Other;
    let can_be_sent_away = is_cut_off && demand.client == Client::Go;
    let send_away = Route::Refuse(Refusal::SendAway);
    match (replica, others) {
        (ReplicaState::Fit, _) if !is_blocked && !is_overdue => Route::Here,
        (ReplicaState::Slow, _) if !is_blocked && keeps_stream => Route::Here,
        (ReplicaState::OutOfService, _) => {
            if is_blocked {
                as_etcd(contact, demand)
            } else {
                Route::Here
            }
        }
        (_, Others::Untried) => Route::Elsewhere,
        // An administrative call reaches the leader by itself.
        (ReplicaState::Full, _) if demand.need == Need::Nothing => Route::Here,
        (ReplicaState::Fit | ReplicaState::Slow | ReplicaState::Unfit | ReplicaState::Full, _) => {
            if is_blocked {
                without_a_leader(contact, demand, others)
            } else {
                Route::Here
            }
        }
        // The last resort includes links that are known to be broken, on which a write would be left in doubt.
        (ReplicaState::Absent, Others::Declined)
            if can_be_sent_away && demand.need == Need::Quorum && !demand.requires_leader =>
        {
            send_away
        }
        (ReplicaState::Absent, Others::Declined) => Route::LastResort,
        (ReplicaState::Absent, Others::Exhausted | Others::Gone) => {
            if can_be_sent_away {
                send_away
            } else {
                Route::Wait
            }
        }
    }
}

/// The call needs a leader, and no replica that this member reaches has one.
fn without_a_leader(contact: Contact, demand: Demand, others: Others) -> Route {
    let is_stream = matches!(demand.need, Need::Stream | Need::Renewal { .. });
    let wants_no_leader =
        demand.requires_leader && demand.need != Need::Login && (!is_stream || contact == Contact::Lost);
    if demand.client == Client::Go && !wants_no_leader {
        // No member would do better, and the client's `Watch` blocks until one has accepted the stream.
        if is_stream && others == Others::Gone {
            return if demand.requires_leader { Route::Wait } else { Route::Here };
        }
        return if contact >= Contact::CutOff { Route::Refuse(Refusal::SendAway) } else { Route::Wait };
    }
    let loses_its_lease = matches!(demand.need, Need::Renewal { is_electing: false, .. });
    if demand.client == Client::Other && loses_its_lease && !wants_no_leader {
        return Route::Refuse(Refusal::ConnectionLost);
    }
    as_etcd(contact, demand)
}

/// etcd lets a call wait for a leader, unless it requires one. An open stream then has three election timeouts.
fn as_etcd(contact: Contact, demand: Demand) -> Route {
    let may_wait = !demand.requires_leader || demand.is_accepted && contact < Contact::Lost;
    if may_wait { Route::Here } else { Route::Refuse(Refusal::NoLeader) }
}

#[cfg(test)]
mod tests {
    use super::Client::{Embedded, Go, Other};
    use super::Contact::{CutOff, InTouch, Leaderless, Lost};
    use super::Need::{Login, Nothing, Quorum, Stream};
    use super::Others::{Declined, Exhausted, Gone, Untried};
    use super::ReplicaState::{Absent, Fit, Full, OutOfService, Slow, Unfit};
    use super::Route::{Elsewhere, Here, LastResort, Wait};
    use super::*;

    const SEND_AWAY: Route = Route::Refuse(Refusal::SendAway);
    const NO_LEADER: Route = Route::Refuse(Refusal::NoLeader);
    const CONNECTION_LOST: Route = Route::Refuse(Refusal::ConnectionLost);

    const RENEWAL: Need = Need::Renewal { is_overdue: false, is_electing: false };
    const OVERDUE_RENEWAL: Need = Need::Renewal { is_overdue: true, is_electing: false };
    const RENEWAL_IN_ELECTION: Need = Need::Renewal { is_overdue: true, is_electing: true };

    fn new(client: Client, need: Need) -> Demand {
        Demand { need, client, requires_leader: false, is_accepted: false }
    }

    fn hasleader(client: Client, need: Need) -> Demand {
        Demand { requires_leader: true, ..new(client, need) }
    }

    fn accepted(demand: Demand) -> Demand {
        Demand { is_accepted: true, ..demand }
    }

    #[test]
    fn the_table_of_cases() {
        for (replica, contact, demand, others, expected) in [
            // 1. This replica, if it is fit. An election moves nothing.
            (Fit, InTouch, hasleader(Go, Quorum), Untried, Here),
            (Fit, Leaderless, new(Go, Quorum), Untried, Here),
            (Fit, Leaderless, accepted(hasleader(Other, Quorum)), Untried, Here),
            (Fit, Lost, new(Go, Nothing), Untried, Here),
            (Slow, InTouch, accepted(new(Other, Stream)), Untried, Here),
            // 2. A fit replica.
            (Unfit, InTouch, new(Other, Quorum), Untried, Elsewhere),
            (Unfit, InTouch, new(Other, Nothing), Untried, Elsewhere),
            (Full, Lost, hasleader(Other, Nothing), Untried, Elsewhere),
            (Unfit, InTouch, accepted(new(Embedded, Stream)), Untried, Elsewhere),
            (Unfit, InTouch, accepted(new(Other, Stream)), Untried, Elsewhere),
            (Slow, InTouch, new(Other, Stream), Untried, Elsewhere),
            (Slow, InTouch, accepted(new(Other, Quorum)), Untried, Elsewhere),
            (Slow, InTouch, accepted(new(Go, Stream)), Untried, Elsewhere),
            (Slow, CutOff, accepted(new(Other, Stream)), Untried, Elsewhere),
            (Fit, CutOff, new(Go, Quorum), Untried, Elsewhere),
            (Fit, Leaderless, hasleader(Other, Quorum), Untried, Elsewhere),
            (Fit, InTouch, accepted(new(Other, OVERDUE_RENEWAL)), Untried, Elsewhere),
            (Absent, InTouch, new(Other, Nothing), Untried, Elsewhere),
            // 3. Any replica that can serve at all.
            (Unfit, InTouch, hasleader(Go, Quorum), Declined, Here),
            (Unfit, Lost, new(Go, Nothing), Declined, Here),
            (Full, Lost, hasleader(Other, Nothing), Declined, Here),
            (Fit, InTouch, accepted(new(Go, OVERDUE_RENEWAL)), Declined, Here),
            (Absent, InTouch, new(Go, Quorum), Declined, LastResort),
            (Absent, Lost, new(Go, Nothing), Declined, LastResort),
            // 4. etcd's Go client is sent away.
            (Fit, CutOff, new(Go, Quorum), Declined, SEND_AWAY),
            (Unfit, Lost, accepted(new(Go, Quorum)), Declined, SEND_AWAY),
            (Fit, Lost, accepted(new(Go, Stream)), Declined, SEND_AWAY),
            (Fit, Leaderless, hasleader(Go, Quorum), Declined, NO_LEADER),
            (Fit, CutOff, hasleader(Go, Nothing), Declined, NO_LEADER),
            (Fit, Leaderless, hasleader(Go, Login), Declined, Wait),
            (Fit, Lost, hasleader(Go, Login), Declined, SEND_AWAY),
            (Full, Lost, new(Go, Quorum), Declined, SEND_AWAY),
            (Fit, Leaderless, hasleader(Go, Stream), Declined, Wait),
            (Fit, CutOff, hasleader(Go, Stream), Declined, SEND_AWAY),
            (Fit, CutOff, accepted(hasleader(Go, RENEWAL)), Declined, SEND_AWAY),
            (Fit, Lost, accepted(hasleader(Go, Stream)), Declined, NO_LEADER),
            (Absent, InTouch, new(Go, Quorum), Exhausted, Wait),
            (Absent, CutOff, new(Go, Quorum), Declined, SEND_AWAY),
            (Absent, CutOff, new(Go, Stream), Exhausted, SEND_AWAY),
            // Its streams stay if it has nowhere to go.
            (Fit, Lost, new(Go, Stream), Gone, Here),
            (Fit, CutOff, accepted(hasleader(Go, RENEWAL)), Gone, Wait),
            (Fit, Lost, accepted(hasleader(Go, Stream)), Gone, NO_LEADER),
            (Fit, Lost, new(Go, Quorum), Gone, SEND_AWAY),
            // Other clients are served as by etcd, but a renewal fails in time for another member.
            (Fit, Lost, new(Other, Quorum), Declined, Here),
            (Fit, Lost, accepted(new(Other, Stream)), Declined, Here),
            (Fit, Leaderless, hasleader(Other, Stream), Declined, NO_LEADER),
            (Fit, CutOff, accepted(hasleader(Other, Stream)), Declined, Here),
            (Fit, Lost, accepted(hasleader(Other, Stream)), Declined, NO_LEADER),
            (Fit, CutOff, accepted(hasleader(Other, RENEWAL)), Declined, CONNECTION_LOST),
            (Fit, Lost, accepted(new(Other, RENEWAL_IN_ELECTION)), Declined, Here),
            (Fit, Lost, accepted(new(Embedded, OVERDUE_RENEWAL)), Declined, Here),
            (Absent, Lost, new(Other, Quorum), Exhausted, Wait),
            // A replica that is out of service gives its reason.
            (OutOfService, Lost, new(Go, Quorum), Untried, Here),
            (OutOfService, Leaderless, hasleader(Go, Stream), Untried, NO_LEADER),
        ] {
            let route = who_serves(replica, contact, demand, others);
            assert_eq!(route, expected, "{replica:?}, {contact:?}, {demand:?}, {others:?}");
        }
    }
}
