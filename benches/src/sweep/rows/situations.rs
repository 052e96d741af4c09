//! Rows in which several calls work together.

use super::preparations::{LEASE, LEASES, RESTART};
use crate::sweep::row::{Row, Step, script};
use crate::sweep::scripts;

const LIST: Step = script(|site, _| Box::pin(scripts::list_in_pages(site)));
const DELETE_AND_COMPACT: Step = script(|site, _| Box::pin(scripts::delete_and_compact(site)));
const RENEW: Step = script(|site, leases| Box::pin(scripts::renew(site, leases))).times(500);
const LOCK_QUEUE: Step = script(|site, clients| Box::pin(scripts::lock_queue(site, clients))).times(200);

pub fn rows() -> Vec<Row> {
    vec![
        script(|site, _| Box::pin(scripts::failover(site))).row("watch failover of 300 clients").on_three_members(),
        script(|site, _| Box::pin(scripts::resume(site))).row("watch resumes 50 times on one key"),
        script(|site, _| Box::pin(scripts::replay(site))).row("watch replays all keys"),
        LIST.row("list in pages"),
        LIST.row("list in pages, uncached").after(&[RESTART]),
        DELETE_AND_COMPACT.row("delete and compact"),
        DELETE_AND_COMPACT.row("delete and compact with sled, against redb").with_sled(),
        RENEW.row("renewals").after(&[LEASES]).without_data(),
        RENEW.row("renewals on three members").after(&[LEASES]).without_data().on_three_members(),
        LOCK_QUEUE.row("lock queue").after(&[LEASE.times(200)]).without_data(),
        script(|site, _| Box::pin(scripts::move_leader(site))).row("leadership moves").on_three_members(),
        script(|site, _| Box::pin(scripts::restart(site))).row("restart after SIGKILL"),
    ]
}
