//! The rows and columns of the manual's tables.

use Cell::{Better, Both, Etcd, Quorate};

/// What a cell shows of its figure.
#[derive(Clone, Copy)]
pub enum Cell {
    Quorate,
    Etcd,
    /// Quorate's value, and etcd's in parentheses.
    Both,
    /// The name of the better system, or a tie.
    Better,
}

/// A heading, the end of the figure's name, and what to show.
type Column = (&'static str, &'static str, Cell);
/// A label, a benchmark, and the start of the figure's name.
type Row = (&'static str, &'static str, &'static str);

pub struct Table {
    /// The name in the page's marker.
    pub name: &'static str,
    pub columns: &'static [Column],
    pub rows: &'static [Row],
}

const SINGLE: &[Column] = &[("Result", "", Quorate)];
const COMPARISON: &[Column] = &[("Quorate", "", Quorate), ("etcd", "", Etcd), ("Better", "", Better)];
const LOAD: &[Column] =
    &[("Per second", ": throughput", Both), ("p50", ": p50", Both), ("p99", ": p99", Both), ("CPU", ": CPU", Both)];

pub const TABLES: &[Table] = &[
    Table {
        name: "summary",
        columns: COMPARISON,
        rows: &[
            ("Puts a second from 64 clients", "puts", "put, 64 clients: throughput"),
            ("Put from one client, p50", "puts", "put, 1 clients: p50"),
            ("Linearizable gets a second from 1,000 clients", "gets", "get linearizable, 1000 clients: throughput"),
            ("Put at 12 a second, p99", "low-rate", "put, 12/s: p99"),
            ("Put at the leader, members 40 ms apart, p50", "zones", "wan, 1000 keys: put at the leader, 300/s: p50"),
            ("The same at a follower", "zones", "wan, 1000 keys: put at a follower, 300/s: p50"),
            ("Memory of a member with 1 million keys", "large", "memory, 1000000 keys: RSS loaded"),
            ("Disk for each byte of pods from kube-apiserver", "apiserver", "pods, Protobuf: with history"),
            ("Bytes written for each of those bytes", "apiserver", "pods, Protobuf: written"),
            ("Disk for each byte of random 10 KB values", "space", "10000 random bytes: with history"),
            ("Bytes written for each of those bytes", "space", "10000 random bytes: written"),
        ],
    },
    Table {
        name: "requests",
        columns: LOAD,
        rows: &[
            ("Put, 1 client", "puts", "put, 1 clients"),
            ("Put, 64 clients", "puts", "put, 64 clients"),
            ("Linearizable get, 64 clients", "gets", "get linearizable, 64 clients"),
            ("Linearizable get, 1,000 clients", "gets", "get linearizable, 1000 clients"),
        ],
    },
    Table {
        name: "tls",
        columns: LOAD,
        rows: &[
            ("Put without them", "tls-txn", "plain, 10000 keys: put, 64 clients"),
            ("Put with them", "tls-txn", "tls, 10000 keys: put, 64 clients"),
            ("Linearizable get without them", "tls-txn", "plain, 10000 keys: get linearizable, 64 clients"),
            ("Linearizable get with them", "tls-txn", "tls, 10000 keys: get linearizable, 64 clients"),
        ],
    },
    Table {
        name: "zones",
        columns: LOAD,
        rows: &[
            ("Put at the leader", "zones", "wan, 1000 keys: put at the leader, 300/s"),
            ("Put at a follower", "zones", "wan, 1000 keys: put at a follower, 300/s"),
            ("Linearizable get at the leader", "zones", "wan, 1000 keys: get linearizable at the leader, 300/s"),
            ("Linearizable get at a follower", "zones", "wan, 1000 keys: get linearizable at a follower, 300/s"),
            ("Put, 64 clients", "zones", "wan, 1000 keys: put, 64 clients"),
            ("Put, 1,000 clients", "zones", "wan, 1000 keys: put, 1000 clients"),
        ],
    },
    Table {
        name: "other",
        columns: LOAD,
        rows: &[
            ("Transaction of 8 puts, 64 clients", "tls-txn", "txn, 10000 keys: txn of 8 puts, 64 clients"),
            ("Events for 100 watchers, 500 puts a second", "watches", "watch, 100 watchers, 500 puts/s"),
            ("Events for 100 watchers, 16 writers", "watches", "watch, 100 watchers, 16 writers"),
            ("Put at a low rate", "low-rate", "put, 12/s"),
        ],
    },
    Table {
        name: "control-plane",
        columns: COMPARISON,
        rows: &[
            ("1,000 nodes: CPU for a write", "control-plane", "1000 nodes: CPU per write"),
            ("1,000 nodes: write, p50", "control-plane", "1000 nodes: write p50"),
            ("5,000 nodes: CPU for a write", "control-plane", "5000 nodes: CPU per write"),
            ("5,000 nodes: write, p50", "control-plane", "5000 nodes: write p50"),
            ("5,000 nodes: write, p99", "control-plane", "5000 nodes: write p99"),
            ("Peak memory of a member", "control-plane", "5000 nodes: peak RSS"),
        ],
    },
    Table {
        name: "hour",
        columns: SINGLE,
        rows: &[
            ("Writes a second", "hour", "long run: writes"),
            ("Write p99 without other work", "hour", "long run: usual p99"),
            ("Peak memory of a member", "hour", "long run: memory: peak"),
            ("Memory in minutes 45 to 60, relative to 15 to 30", "hour", "long run: memory: growth"),
            ("Peak disk space of a member, with the WAL", "hour", "long run: disk: peak"),
            ("Disk space in minutes 45 to 60, relative to 15 to 30", "hour", "long run: disk: growth"),
            ("Longest lag of the backup", "hour", "long run: longest backup lag"),
        ],
    },
    Table {
        name: "hour-events",
        columns: &[("Write p99 meanwhile", ": p99", Quorate), ("Longest duration", ": longest", Quorate)],
        rows: &[
            ("Compaction", "hour", "long run: compaction"),
            ("Upload of a backup's base", "hour", "long run: backup base"),
            ("List of all pods", "hour", "long run: full list"),
            ("Replacing a member, until the new one votes", "hour", "long run: replaced member"),
            ("A killed leader, until it is back as a follower", "hour", "long run: killed leader"),
        ],
    },
    Table {
        name: "space",
        columns: &[
            ("With history", ": with history", Both),
            ("Compacted", ": compacted", Both),
            ("Written", ": written", Both),
        ],
        rows: &[
            ("2,000 pods from kube-apiserver", "apiserver", "pods, Protobuf"),
            ("The same as custom resources", "apiserver", "pods, CustomResource"),
            ("30,000 generated JSON pods of 10 KB", "space", "pods"),
            ("3,000 random values of 10 KB", "space", "10000 random bytes"),
        ],
    },
    Table {
        name: "compression",
        columns: COMPARISON,
        rows: &[
            ("CPU for a put of a generated pod", "space", "pods: CPU per put"),
            ("CPU for an uncached get", "space", "pods: CPU per get"),
        ],
    },
    Table {
        name: "large",
        columns: COMPARISON,
        rows: &[
            ("Memory when empty", "large", "memory, 1000000 keys: RSS empty"),
            ("Memory after loading", "large", "memory, 1000000 keys: RSS loaded"),
            ("Peak memory", "large", "memory, 1000000 keys: peak RSS"),
            ("Disk, with the WAL", "large", "memory, 1000000 keys: disk loaded"),
        ],
    },
    Table {
        name: "recovery",
        columns: COMPARISON,
        rows: &[
            ("Restart after SIGKILL", "large", "restart, 1000000 keys: until the first read"),
            ("A new member catches up", "large", "catch-up, 1000000 keys: duration"),
        ],
    },
    Table {
        name: "snapshots",
        columns: SINGLE,
        rows: &[
            ("`snapshot save`", "large", "restore, 1000000 keys: save"),
            ("`snapshot restore`", "large", "restore, 1000000 keys: restore"),
            ("Peak memory of the restore", "large", "restore, 1000000 keys: peak RSS"),
        ],
    },
    Table {
        name: "keyspaces",
        columns: SINGLE,
        rows: &[
            ("Creating all of them", "keyspaces", "idle: creation"),
            ("Memory for each idle replica", "keyspaces", "idle: memory per replica"),
            ("Percent of a core for 100 idle replicas", "keyspaces", "idle: CPU per 100 replicas"),
            ("The same, with about five writes a second in each", "keyspaces", "light load: CPU per 100 replicas"),
            (
                "Until 1,000 keyspaces serve after all members were killed",
                "restart",
                "after killing all members: duration",
            ),
        ],
    },
    Table {
        name: "overload",
        columns: SINGLE,
        rows: &[
            ("Throughput", "overload", "three times that load: throughput"),
            ("Accepted puts, p99", "overload", "three times that load: accepted p99"),
            ("Rejected puts, p99", "overload", "three times that load: rejected p99"),
        ],
    },
    Table {
        name: "flood",
        columns: &[("Alone", " alone", Quorate), ("Beside the other", " beside the other", Quorate)],
        rows: &[
            ("The quiet keyspace's p99", "flood", "quiet keyspace: p99"),
            ("The flood's throughput", "flood", "flood:"),
        ],
    },
    Table {
        name: "embedded",
        columns: &[
            ("Put, p50", ": put p50", Quorate),
            ("Put, p99", ": put p99", Quorate),
            ("Get, p50", ": get p50", Quorate),
            ("Get, p99", ": get p99", Quorate),
        ],
        rows: &[
            ("Raw redb", "embedded", "Raw redb"),
            ("Embedded node", "embedded", "Embedded, redb"),
            ("Client on loopback", "embedded", "Client on loopback, redb"),
        ],
    },
    Table {
        name: "commands",
        columns: &[("Time", ": duration", Quorate), ("Peak memory of the command", ": peak RSS", Quorate)],
        rows: &[
            ("Restore of 1 GB of pods from a base", "backup", "restore of base"),
            ("The same, after 0.5 GB of overwrites", "backup", "restore of round 1"),
            ("Revert of 100,000 deleted keys, from the history", "revert", "100000 keys from the history"),
            (
                "Revert of a namespace, from a backup of 100,000 pods",
                "revert",
                "a namespace from a backup of 100000 pods",
            ),
            ("`history` of all deletions, from that backup", "revert", "deletions from a backup of 100000 pods"),
            ("The next `history` of that period", "revert", "then a list of changes"),
            ("A `get` of 200 pods in that period", "revert", "then a namespace's pods"),
            ("Import of 300,000 CSV records of 250 bytes", "import", "csv import"),
            ("Export of those records", "import", "csv export"),
        ],
    },
];
