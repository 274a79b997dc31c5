// This file declares the types of the data that the script gets from outside: the members' replies and the elements of
// page.html. Only the type checker reads it. It lists only the fields that the script uses.
//
// The gateway omits a field that has its default value, so such a field is optional here.

/** The gateway writes a 64-bit integer as a decimal string. */
type Int64 = string;
type Base64 = string;

/** This table maps each path of the gateway to its request and its reply. */
interface Calls {
  "/v3/auth/authenticate": { request: { name: string; password: string }; reply: Reply & { token: string } };
  "/v3/cluster/member/list": { request: NoFields; reply: Reply & { members?: Member[] } };
  "/v3/kv/range": { request: RangeRequest; reply: RangeReply };
  "/v3/kv/txn": { request: TxnRequest; reply: TxnReply };
  "/v3/lease/leases": { request: NoFields; reply: Reply & { leases?: { ID: Int64 }[] } };
  "/v3/lease/timetolive": { request: { ID: Int64; keys: boolean }; reply: Reply & TimeToLiveReply };
  "/v3/maintenance/status": { request: NoFields; reply: StatusReply };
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
  message?: string;
}

interface Member {
  ID: Int64;
  /** A member that has not started has no name. */
  name?: string;
  clientURLs?: string[];
}

interface StatusReply extends Reply {
  version: string;
  leader?: Int64;
  raftTerm?: Int64;
  raftIndex?: Int64;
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
  | { request_delete_range: { key: Base64 } };

interface TxnRequest {
  compare: { key: Base64; target: "MOD"; result: "EQUAL"; mod_revision: Int64 }[];
  success: Operation[];
  failure: Operation[];
}

interface TxnReply extends Reply {
  succeeded?: boolean;
  responses?: { response_range?: RangeReply }[];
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
  canceled?: boolean;
  cancel_reason?: string;
  compact_revision?: Int64;
}

/** Each line of a watch's response holds a result or an error. */
interface WatchLine extends ErrorReply {
  result?: WatchReply;
  error?: ErrorReply;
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

/** This table maps an ID to the type of its element, if the script needs more than an HTMLElement. */
interface Elements {
  [link: `to-${string}`]: HTMLAnchorElement;
  [chart: `${string}-chart`]: SVGSVGElement;
  confirm: HTMLDialogElement;
  "editor-name": HTMLInputElement;
  "editor-value": HTMLTextAreaElement;
  "login-name": HTMLInputElement;
  "login-password": HTMLInputElement;
  more: HTMLButtonElement;
  prefix: HTMLInputElement;
  save: HTMLButtonElement;
  under: HTMLInputElement;
}

type ElementOf<Id extends string> = Id extends keyof Elements ? Elements[Id] : HTMLElement;
