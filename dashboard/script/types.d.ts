// This file declares the types of the data that the script receives from outside: the members' replies and the elements of
// page.html. Only the type checker reads it. It lists only the fields that the script uses.
//
// The gateway omits a field that has its default value, so such a field is optional here.

/** The gateway writes a 64-bit integer as a decimal string. */
type Int64 = string;
type Base64 = string;

/** This table maps each path that the page calls to its request and its reply. */
interface Calls {
  "/dashboard/backup": { request: NoFields; reply: BackupReply };
  "/dashboard/health": { request: Record<Int64, "led" | "leaderless" | "unreachable">; reply: HealthReply };
  "/v3/auth/authenticate": { request: { name: string; password: string }; reply: Reply & { token: string } };
  "/v3/auth/role/get": { request: { role: string }; reply: Reply & { perm?: Permission[] } };
  "/v3/auth/role/list": { request: NoFields; reply: Reply & { roles?: string[] } };
  "/v3/auth/status": { request: NoFields; reply: Reply & { enabled?: boolean; authRevision?: Int64 } };
  "/v3/auth/user/list": { request: NoFields; reply: Reply & { users?: string[] } };
  "/v3/auth/user/get": { request: { name: string }; reply: Reply & { roles?: string[] } };
  "/v3/cluster/member/list": { request: NoFields; reply: Reply & { members?: Member[] } };
  "/v3/kv/range": { request: RangeRequest; reply: RangeReply };
  "/v3/kv/txn": { request: TxnRequest; reply: TxnReply };
  "/v3/lease/leases": { request: NoFields; reply: Reply & { leases?: { ID: Int64 }[] } };
  "/v3/lease/revoke": { request: { ID: Int64 }; reply: Reply };
  "/v3/lease/timetolive": { request: { ID: Int64; keys: boolean }; reply: Reply & TimeToLiveReply };
  "/v3/maintenance/status": { request: NoFields; reply: StatusReply };
  "/v3/quorate/activity": { request: ActivityRequest; reply: ActivityReply };
  "/v3/quorate/browse": { request: BrowseRequest; reply: BrowseReply };
  "/v3/quorate/history": { request: KeyHistoryRequest; reply: KeyHistoryReply };
  "/v3/quorate/kill": { request: { id?: Int64; user?: string; address?: string }; reply: Reply & { closed?: Int64 } };
  "/v3/quorate/limit": { request: { set?: Limit[]; remove?: Limit[]; seconds?: Int64 }; reply: Reply };
  "/v3/quorate/usage": { request: { prefix: Base64 }; reply: Reply & { entries?: PrefixUsage[]; total: PrefixUsage } };
}

type NoFields = Record<string, never>;

interface ReplyHeader {
  cluster_id?: Int64;
  member_id?: Int64;
  revision?: Int64;
}

interface Reply {
  header: ReplyHeader;
}

interface ErrorReply {
  /** This is the gRPC status. */
  code?: number;
  message?: string;
}

interface Member {
  ID: Int64;
  /** A member that has not started has no name. */
  name?: string;
  clientURLs?: string[];
  isLearner?: boolean;
  /** A replica is a learner that serves clients and is never promoted. */
  isReplica?: boolean;
}

interface StatusReply extends Reply {
  version: string;
  leader?: Int64;
  raftTerm?: Int64;
  raftAppliedIndex?: Int64;
  dbSizeInUse?: Int64;
  dbSizeQuota?: Int64;
  isLearner?: boolean;
  errors?: string[];
}

interface KeyValue {
  key: Base64;
  value?: Base64;
  mod_revision: Int64;
  /** The key in a DELETE event has no create revision and no version. */
  create_revision?: Int64;
  version?: Int64;
  lease?: Int64;
}

interface RangeRequest {
  key: Base64;
  range_end?: Base64;
  limit?: Int64;
  revision?: Int64;
  keys_only?: boolean;
  count_only?: boolean;
  serializable?: boolean;
}

interface RangeReply extends Reply {
  kvs?: KeyValue[];
  more?: boolean;
  count?: Int64;
}

type Operation =
  | { request_range: RangeRequest }
  | { request_put: { key: Base64; value: Base64; ignore_lease: boolean } }
  | { request_delete_range: { key: Base64; range_end?: Base64 } };

interface TxnRequest {
  compare: { key: Base64; range_end?: Base64; target: "MOD"; result: "EQUAL" | "LESS"; mod_revision: Int64 }[];
  success: Operation[];
  failure: Operation[];
}

interface TxnReply extends Reply {
  succeeded?: boolean;
  responses?: { response_range?: RangeReply; response_delete_range?: { deleted?: Int64 } }[];
}

interface TimeToLiveReply {
  ID: Int64;
  TTL?: Int64;
  grantedTTL?: Int64;
  keys?: Base64[];
}

interface WatchReply extends Reply {
  /** A PUT event has no type. */
  events?: { type?: "DELETE"; kv: KeyValue }[];
  created?: boolean;
  canceled?: boolean;
  cancel_reason?: string;
  compact_revision?: Int64;
}

/** Each line of a watch's response holds a result or an error. */
interface WatchLine {
  result?: WatchReply;
  error?: ErrorReply;
}

interface Permission {
  /** A permission to read has no type. */
  permType?: "WRITE" | "READWRITE";
  key?: Base64;
  range_end?: Base64;
}

interface BrowseRequest {
  key: Base64;
  range_end: Base64;
  depth: number;
  limit: number;
  contains: Base64;
  serializable: boolean;
}

interface BrowseReply extends Reply {
  entries?: { name: Base64; keys?: Int64 }[];
  next?: Base64;
}

interface KeyVersion {
  revision: Int64;
  deleted?: boolean;
  value?: Base64;
  unix_s?: Int64;
  user?: string;
  address?: string;
  ended_lease?: Int64;
  expired?: boolean;
}

interface KeyHistoryRequest {
  key: Base64;
  before?: Int64;
  limit: number;
  serializable: boolean;
}

interface KeyHistoryReply extends Reply {
  versions?: KeyVersion[];
  more?: boolean;
  compact_revision?: Int64;
}

interface PrefixUsage {
  prefix?: Base64;
  keys?: Int64;
  bytes?: Int64;
  old_versions?: Int64;
  old_bytes?: Int64;
}

interface Limit {
  scope?: "USER" | "ADDRESS" | "PREFIX";
  name?: Base64;
  kind?: "REQUESTS" | "BYTES" | "KEYS" | "BLOCK";
  amount?: Int64;
  until_unix_s?: Int64;
  dry_run?: boolean;
}

type Counts = Partial<Record<"calls" | "bytes_in" | "bytes_out" | "work", Int64>>;

interface Connection {
  id: Int64;
  address: string;
  user?: string;
  library?: string;
  opened_unix_s: Int64;
  closed_unix_s?: Int64;
  close_reason?: string;
  total?: Counts;
  recent?: Counts;
  recent_ms?: Int64;
  watchers?: Int64;
  leases?: Int64;
  unread_bytes?: Int64;
}

interface NotableCall {
  kind?: "SLOW" | "LARGE" | "REFUSED";
  unix_s: Int64;
  method: string;
  key?: Base64;
  address?: string;
  user?: string;
  microseconds?: Int64;
  cause?: string;
  count: Int64;
}

interface ActivityRequest {
  clients?: number;
  top?: string;
  window?: string;
  notable?: boolean;
  limits?: boolean;
  events?: boolean;
}

interface ActivityReply extends Reply {
  member_name?: string;
  unix_s: Int64;
  applied_index?: Int64;
  clients?: Connection[];
  open_connections?: Int64;
  top?: { milliseconds?: Int64; entries?: { name?: Base64; counts?: Counts }[]; total?: Counts };
  notable?: NotableCall[];
  limits?: { limit: Limit; used?: Int64; hits?: Int64 }[];
  events?: { unix_s: Int64; text: string }[];
}

interface V2Node {
  key: string;
  value?: string;
  dir?: boolean;
  nodes?: V2Node[];
  ttl?: number;
  createdIndex: number;
  modifiedIndex: number;
}

/** A reply with an error status has a message instead of a node. */
interface V2Reply extends ErrorReply {
  node: V2Node;
}

/** Rates are per second. `latency` and `sync` are 99th percentiles in seconds, and are absent in an idle interval. */
interface Measurements {
  requests: number;
  failed: number;
  latency?: number;
  sync?: number;
  bytes?: number;
}

interface HistoryRow extends Measurements {
  time: number;
}

/** /dashboard/history gives this reply. Each row has one value for each column. */
interface HistoryReply {
  interval_seconds: number;
  columns: (keyof HistoryRow)[];
  rows: [time: number, ...values: (number | null)[]][];
}

interface RestorePoint {
  revision: Int64;
  unix_s: number;
}

/** /dashboard/backup gives this reply. It has no header. */
interface BackupReply extends Partial<Reply> {
  /** The URL is empty if the cluster never had a backup. */
  url: string;
  running: boolean;
  encrypted: boolean;
  /** The backup keeps every second, each hour and each day for these times. */
  kept: { all_s: number; hourly_s: number; daily_s: number };
  uploader: Int64;
  checked_unix_s: number;
  /** Every second from `oldest` to `uploaded` can be restored. `oldest` is null unless the members have confirmed that. */
  oldest: RestorePoint | null;
  uploaded: RestorePoint | null;
  /** This is the age of the oldest change that is not uploaded, or null if there is none. */
  waiting_s: number | null;
  problem: string;
  /** This says how to make the backup run again. The advice has no final period. */
  remedy: { advice: string; commands: string[] } | null;
  warnings: string[];
}

interface Finding {
  kind: "failure" | "alarm" | "warning";
  /** Backticks mark commands in the text. */
  text: string;
  /** These commands are the remedy, in this order. */
  commands: string[];
}

/** /dashboard/health gives this reply. It has no header. */
interface HealthReply extends Partial<Reply> {
  member_id: Int64;
  summary: string;
  tone: Tone;
  findings: Finding[];
  members: { id: Int64; state: string; tone: Tone }[];
}

/** /dashboard/logout gives this reply. The message says why the token stays valid. */
interface LogoutReply {
  ended: boolean;
  message?: string;
}

interface Login {
  name: string;
  token: string;
}

/** The command undoes the deletion. It is empty if no command line can hold the prefix. */
interface Deletion {
  text: string;
  command: string;
}

/** This table maps each name in the tab's storage to the type of its value. */
interface Saved {
  "quorate-login": Login;
  "quorate-former-tokens": string[];
  "quorate-deletions": { user: string; list: Deletion[] };
}

/** This table maps an ID to the type of its element, if the script needs more than an HTMLElement. */
interface Elements {
  [link: `to-${string}`]: HTMLAnchorElement;
  [chart: `${string}-chart`]: SVGSVGElement;
  "access-key": HTMLInputElement;
  "all-leases": HTMLAnchorElement;
  axis: HTMLInputElement;
  cancel: HTMLButtonElement;
  confirm: HTMLDialogElement;
  "delete-prefix": HTMLButtonElement;
  diff: HTMLDialogElement;
  "diff-from": HTMLSelectElement;
  "diff-to": HTMLSelectElement;
  "editor-name": HTMLInputElement;
  "editor-name-form": HTMLSelectElement;
  "editor-value": HTMLTextAreaElement;
  "editor-value-form": HTMLSelectElement;
  "export-prefix": HTMLButtonElement;
  find: HTMLInputElement;
  "key-access": HTMLAnchorElement;
  "lease-id": HTMLInputElement;
  "login-name": HTMLInputElement;
  "login-password": HTMLInputElement;
  measure: HTMLFormElement;
  measured: HTMLInputElement;
  overwrite: HTMLButtonElement;
  prefix: HTMLInputElement;
  leave: HTMLDialogElement;
  remedy: HTMLDialogElement;
  "remedy-dry": HTMLInputElement;
  "remedy-form": HTMLFormElement;
  "remedy-keys": HTMLInputElement;
  "remedy-requests": HTMLInputElement;
  "remedy-size": HTMLInputElement;
  "remedy-target": HTMLSelectElement;
  "remedy-time": HTMLSelectElement;
  "remedy-yes": HTMLButtonElement;
  removal: HTMLDialogElement;
  "removal-no": HTMLButtonElement;
  "removal-yes": HTMLButtonElement;
  "restore-time": HTMLInputElement;
  save: HTMLButtonElement;
  under: HTMLInputElement;
}

type ElementOf<Id extends string> = Id extends keyof Elements ? Elements[Id] : HTMLElement;
