// The JSON gateway's messages, as far as the console reads them. Zero values are absent, 64-bit integers are decimal
// strings, and bytes are base64.

/** Bytes, one per character, as `atob` returns them. */
type Bytes = string;

/** Fills `main` with one view. `signal` aborts when the user leaves it. */
type View = (main: HTMLElement, argument: Bytes, signal: AbortSignal) => Promise<void>;

interface KeyValue {
  key: string;
  value?: string;
  create_revision?: string;
  mod_revision: string;
  version?: string;
  lease?: string;
}

interface KeyEvent {
  type?: "DELETE";
  kv: KeyValue;
}

interface KeyChange {
  before?: KeyValue;
  after?: KeyValue;
}

interface ReplayProgress {
  done_bytes?: string;
  total_bytes?: string;
}

interface DiffResponse {
  header: { cluster_id: string };
  revision: string;
  changes?: KeyChange[];
  next?: string;
  from_revision?: string;
  replay?: ReplayProgress;
}

interface RevisionChanges {
  revision: string;
  time_seconds?: string;
  puts?: string;
  deletions?: string;
  first_key: string;
  last_key: string;
  kv?: KeyValue;
  was_leased?: boolean;
  create_revision?: string;
}

interface ChangesResponse {
  revision: string;
  changes?: RevisionChanges[];
  next?: string;
  known_after_revision?: string;
  known_since_seconds?: string;
}

interface RangeResponse {
  header: { revision: string; cluster_id: string };
  kvs?: KeyValue[];
  count?: string;
}

interface WatchResponse {
  header: { revision: string };
  events?: KeyEvent[];
  created?: boolean;
  canceled?: boolean;
  fragment?: boolean;
  cancel_reason?: string;
  compact_revision?: string;
}

interface LeaseStatus {
  TTL?: string;
  grantedTTL?: string;
  keys?: string[];
}

interface ListEntry {
  key: string;
  is_prefix?: boolean;
  mod_revision?: string;
  version?: string;
  lease?: string;
}

interface Permission {
  permType?: "WRITE" | "READWRITE";
  key?: string;
  range_end?: string;
}

interface ClusterEvent {
  time_millis: string;
  kind: string;
  severity: string;
  message: string;
  detail?: string;
  keyspaces?: string[];
  seen_by?: string[];
  is_ongoing?: boolean;
  repeats?: number;
  last_time_millis?: string;
}

interface Events {
  events?: ClusterEvent[];
  omitted?: number;
  problems?: string[];
  known_since_millis?: string;
}

interface TrafficInterval {
  end_millis: string;
  reads?: string;
  writes?: string;
  read_p99_micros?: string;
  write_p99_micros?: string;
  failed?: string;
  rejected?: string;
}

interface BackupReport {
  is_active?: boolean;
  lag_millis?: string;
  last_success?: string;
  last_base?: string;
  last_gap?: string;
  error?: string;
  failures?: string;
  gaps?: string;
  uploaded_bytes?: string;
  key_id?: string;
  location?: string;
  restorable_since?: string;
  is_error_in_history?: boolean;
}

interface Finding {
  severity: "OK" | "WARNING" | "CRITICAL";
  check: string;
  cause?: string;
  impact?: string;
  keyspaces?: string[];
  message: string;
  remedy: string;
}

interface Limit {
  member_name: string;
  usage: { limit: string; used?: string; max?: string; is_reached?: boolean };
  resource: string;
  amount?: string;
  holder?: string;
  remedy: string;
}

interface Member {
  health: {
    id: string;
    name?: string;
    is_leader?: boolean;
    is_learner?: boolean;
    raft_term?: string;
    applied_index?: string;
    committed_index?: string;
    revision?: string;
    db_size?: string;
  };
  is_up?: boolean;
  client_urls?: string[];
  report?: {
    zone?: string;
    quota_used_bytes?: string;
    quota_bytes?: string;
    backup?: BackupReport;
  };
}

interface Overview {
  cluster_id: string;
  user?: string;
  member_id: string;
  members: Member[];
  has_quorum?: boolean;
  alarms?: { member_id?: string; alarm: string }[];
  severity: "OK" | "WARNING" | "CRITICAL";
  summary: string;
  findings?: Finding[];
  limits?: Limit[];
}

interface LoadSource {
  keyspace: string;
  name?: string;
  millirequests_per_second?: string;
  bytes_per_second?: string;
  micros_per_second?: string;
}

interface Top {
  keyspaces?: LoadSource[];
  users?: LoadSource[];
  clients?: LoadSource[];
  prefixes?: LoadSource[];
  problems?: string[];
}

interface KeyspaceSettings {
  replicas?: number;
  zones?: { names?: string[] };
  quota_bytes?: string;
  leader_zone?: string;
  weight?: number;
  requests_per_second?: number;
  retention_seconds?: string;
  retention_revisions?: string;
  backup_url?: string;
  protect?: boolean;
}

interface Keyspace {
  name: string;
  cluster_id: string;
  settings?: KeyspaceSettings;
  state: string;
  problems?: string[];
  replicas?: {
    member_name?: string;
    zone?: string;
    client_urls?: string[];
    role: string;
    is_leaving?: boolean;
    revision?: string;
  }[];
  revision?: string;
  keys?: string;
  size_bytes?: string;
  disk_bytes?: string;
  backups?: BackupReport[];
}

interface TrashEntry {
  id: string;
  keyspace: string;
  member_name?: string;
  reason?: string;
  time_millis: string;
  keys?: string;
  disk_bytes?: string;
}

interface DeletedKeyspace {
  id: string;
  name: string;
  deleted_millis: string;
  expires_millis: string;
  copies?: TrashEntry[];
  obstacle?: string;
}

/** The response of each path under `/v3/`. */
interface Responses {
  "auth/authenticate": { token: string };
  "auth/role/get": { perm?: Permission[] };
  "auth/user/get": { roles?: string[] };
  "kv/range": RangeResponse;
  "kv/txn": {
    header: { revision: string };
    succeeded?: boolean;
    responses?: { response_range?: RangeResponse; response_delete_range?: { deleted?: string } }[];
  };
  "lease/grant": { ID: string };
  "lease/leases": { leases?: { ID: string }[] };
  "lease/revoke": object;
  "lease/timetolive": LeaseStatus;
  "quorate/archive-diff": DiffResponse;
  "quorate/archive-read": {
    replay?: ReplayProgress;
    revision?: string;
    range?: RangeResponse;
    changes?: ChangesResponse;
    diff?: DiffResponse;
  };
  "quorate/changes": ChangesResponse;
  "quorate/diff": DiffResponse;
  "quorate/events": Events;
  "quorate/history": { events?: KeyEvent[]; time_seconds?: string[]; compact_revision?: string; next?: string };
  "quorate/keyspace/create": { root_password?: string };
  "quorate/keyspace/delete": { kept_seconds?: string; is_backup_behind?: boolean };
  "quorate/keyspace/list": { keyspaces: Keyspace[] };
  "quorate/keyspace/undelete": { source: DeletedKeyspace };
  "quorate/keyspace/update": object;
  "quorate/list": { entries?: ListEntry[]; next?: string };
  "quorate/overview": Overview;
  "quorate/revision-at": { revision?: string; compact_revision?: string; has_backup?: boolean };
  "quorate/sign-out": { is_revoked?: boolean };
  "quorate/top": Top;
  "quorate/traffic": { intervals?: TrafficInterval[]; interval_millis: string };
  "quorate/trash/list": {
    entries?: TrashEntry[];
    unreachable_members?: string[];
    deleted_keyspaces?: DeletedKeyspace[];
  };
  "quorate/trash/purge": object;
  "quorate/usage": { revision: string; prefixes?: { prefix?: string; keys: string; bytes: string }[]; next?: string };
}
