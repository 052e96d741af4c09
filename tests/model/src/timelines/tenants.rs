//! The properties of members that also hold named keyspaces.
//!
//! A named keyspace affects the default keyspace's course in two ways: by its [`Usage`], and by making a rival of a
//! successor. These properties try every combination of both in each state, which covers any number of keyspaces.

use super::cluster::{Cluster, Machine};
use super::promises::{Promise, may_be_written, pairs, serves};
use crate::timeline::course::{Course, Family, Seen, Usage};
use crate::timeline::relation::Relation;
use quorate_proto::fleet_v1::Activity;

pub const USED_TENANT_GOES_ON: &str = "promise 4: a side without client writes stops no side whose tenant has them";

/// The busiest named keyspace of one side.
#[derive(Clone, Copy)]
struct Tenant {
    activity: Activity,
    has_client_writes: bool,
}

/// The moment at which two members that serve different timelines reach each other.
struct Contact<'a> {
    machines: [&'a Machine; 2],
    tenants: [Tenant; 2],
    courses: [Course; 2],
}

pub fn always() -> Vec<Promise> {
    vec![
        Promise::always("promise 2: no tenants let two timelines serve", |_, cluster| {
            let goes_on = |course| matches!(course, Course::Serve | Course::Prevail);
            contacts(cluster, true).into_iter().all(|contact| !contact.courses.into_iter().all(goes_on))
        }),
        Promise::always(USED_TENANT_GOES_ON, |_, cluster| used_tenants_go_on(cluster, true)),
    ]
}

/// As in `dbd96eca`, where a tenant spread its rivalry to the default keyspace, but not its activity.
pub fn without_their_activity() -> Vec<Promise> {
    vec![Promise::always(USED_TENANT_GOES_ON, |_, cluster| used_tenants_go_on(cluster, false))]
}

fn used_tenants_go_on(cluster: &Cluster, counts_activity: bool) -> bool {
    contacts(cluster, counts_activity).into_iter().all(|contact| {
        let [own, other] = contact.machines;
        let [own_tenant, other_tenant] = contact.tenants;
        let is_used = own_tenant.activity >= Activity::Serving && own_tenant.has_client_writes;
        let is_other_used = other_tenant.has_client_writes || may_be_written(cluster, other, own);
        !is_used || is_other_used || !matches!(contact.courses[0], Course::StayOut(_))
    })
}

fn tenants() -> impl Iterator<Item = Tenant> {
    let activities = [Activity::Yielded, Activity::Waiting, Activity::Serving, Activity::Writing].into_iter();
    activities.flat_map(|activity| [false, true].map(|has_client_writes| Tenant { activity, has_client_writes }))
}

fn contacts(cluster: &Cluster, counts_activity: bool) -> Vec<Contact<'_>> {
    let mut contacts = Vec::new();
    for (a, b) in pairs() {
        let machines = [a, b].map(|member| &cluster.machines[member]);
        if !machines.into_iter().all(serves) || !machines[0].disk.has_diverged_from(&machines[1].disk) {
            continue;
        }
        for tenants in tenants().flat_map(|own| tenants().map(move |other| [own, other])) {
            for are_tenants_rivals in [false, true] {
                let mut family = family_of(machines, are_tenants_rivals);
                for (side, tenant) in tenants.into_iter().enumerate().filter(|_| counts_activity) {
                    family.add_tenant(side, 1 - side, Usage::new(tenant.activity, tenant.has_client_writes));
                }
                contacts.push(Contact { machines, tenants, courses: [0, 1].map(|side| family.course(side)) });
            }
        }
    }
    contacts
}

fn family_of(machines: [&Machine; 2], are_tenants_rivals: bool) -> Family<'_> {
    let seen = machines.map(|machine| Seen {
        standing: machine.disk.standing(),
        activity: machine.activity(),
        is_held: false,
    });
    let mut family = Family::new(seen.into());
    if are_tenants_rivals && [family.relation(0, 1), family.relation(1, 0)].contains(&Relation::Successor) {
        family.make_rivals(0, 1);
    }
    family
}
