// The latest state of the cluster and its federation, as the node reports them.

import { ApiError, get, refusal } from "./api.js";
import { sentence } from "./format.js";

/**
 * @typedef {{ room: "ample" | "scarce" | "spent", used: number, free: number | null }} Space
 * @typedef {{ at_ms: number, reads: number[], writes: number[], rejected: number, unknown: number }} Load
 * @typedef {{ keys: number, hints: number, replicas: number, tombstones?: number, is_agreed: boolean | null, disk: Space,
 *   memory: Space, disk_fault?: string, lacks_tls?: boolean, purge_waits_for?: string[], load?: Load,
 *   group: { leader: string | null, term: number, applied: number | null } | null }} Own
 * @typedef {{ id: string, addresses: { http: string, name?: string }, zone: string, weight: number, incarnation: number,
 *   state: "active" | "drained" | "leaving" | "lost", seen: { state: string, for_ms: number } | null,
 *   clock_ahead_ms: number | null, own: Own | null }} Member
 * @typedef {{ shard: number, leader: string | null, term: number, revision: number, bytes: number,
 *   replicas: { node: string, is_voter: boolean, is_whole: boolean, lag: number }[],
 *   commands_per_second?: number }} Shard
 * @typedef {{ service: string, replicas: number | string, read_acks: number | null, write_acks: number | null, engine: string,
 *   durability: string, on_conflict: string, ttl_ms: number | null, scope?: string, on_full?: string,
 *   quorum?: string, max_bytes?: number | null }} Policy
 * @typedef {{ keys: number, bytes: number | null, limit_used_bytes: number | null, commands: number[],
 *   errors: Record<string, number>, evicted_keys: number, restorable_age_ms: number | null }} Figures
 * @typedef {{ number: number, name: string, copies: number, wanted_copies: number, policy: Policy, shards?: Shard[],
 *   reads?: string, spanning_share?: number | null, needs_more_shards?: boolean, figures?: Figures | null }} Bucket
 * @typedef {{ reason: string, remedy: string | null }} Wait
 * @typedef {{ bytes_left: number | null, bytes_per_second: number | null, seconds_left: number | null }} MoveProgress
 * @typedef {{ cluster: string, node: string, epoch: number, partitions: number, nodes: Member[], buckets: Bucket[],
 *   moving: number, under_replicated: number, layout_leader: string | null, layout_voters: string[], clocks_agree: boolean,
 *   wholeness: { is_whole: boolean, short: number, reasons: string[], outage?: string[] }, rival: string | null,
 *   waits?: Wait[], alerts?: string[], move_progress?: MoveProgress | null, reserved_stop?: string | null }} Status
 * @typedef {{ id: string, region: string, member: number, role: string, is_own: boolean, is_connected: boolean,
 *   problem: string | null, round_trip_ms: number | null, nodes: { http: string }[] }} Region
 * @typedef {{ bucket: string, member: number, lag_seconds: number, lag_keys: number, partitions: number, compared: number,
 *   holds_up_purge: boolean, problem: string | null }} Lag
 * @typedef {{ state: string, clusters: Region[], global_buckets: Lag[] }} Federation
 * @typedef {{ target: string, every_ms: number, keep: number, key_file: string | null, keep_within_ms: number | null,
 *   no_throttle: boolean }} Schedule
 * @typedef {{ now_ms: number, schedule: Schedule | null,
 *   archive?: { problems: { kind: string, message: string }[] } | null,
 *   last: { id: string, target: string, started_ms: number } | null, failure: { message: string } | null,
 *   restores: { bucket: string, backup: string, done: number }[] }} Backups
 */

const STATUS_TIMEOUT_MS = 5000;

/**
 * The last answers, and the error of the last request for the status. The status stays while the node is silent.
 * @type {{ status?: Status, at?: number, error?: ApiError, federation?: Federation, backups?: Backups }}
 */
export const cluster = {};

let isAskingFederation = false;

/** Asks for the status. The federation may answer much later, so nothing waits for it. */
export async function refresh() {
  const status = await /** @type {Promise<Status>} */ (get("v1/cluster", STATUS_TIMEOUT_MS)).catch(refusal);
  if (status instanceof ApiError) {
    cluster.error = status;
    if (status.status === 401 || status.status === 403)
      cluster.status = cluster.federation = cluster.backups = undefined;
    return;
  }
  const backups = await /** @type {Promise<Backups>} */ (get("v1/backups", STATUS_TIMEOUT_MS)).catch(() => undefined);
  Object.assign(cluster, { status, backups, at: Date.now(), error: undefined });
  if (!isAskingFederation) void refreshFederation();
}

async function refreshFederation() {
  isAskingFederation = true;
  const answer = await /** @type {Promise<Federation>} */ (get("v1/federation")).catch(refusal);
  isAskingFederation = false;
  cluster.federation = answer instanceof ApiError ? undefined : answer;
}

/** The beginning of an id, which commands accept. @param {string} id */
export function short(id) {
  return id.slice(0, 8);
}

/** The name of a node, or else its short id. Nodes that share a name get both. @param {string} id */
export function nodeName(id) {
  const name = cluster.status?.nodes.find((node) => node.id === id)?.addresses.name;
  if (!name) return short(id);
  return nodeArgument(id) === name ? name : `${name} (${short(id)})`;
}

/** The word that selects a node in a command: its name if no other member has it, or else its short id. @param {string} id */
export function nodeArgument(id) {
  const nodes = cluster.status?.nodes ?? [];
  const name = nodes.find((node) => node.id === id)?.addresses.name;
  return name && nodes.filter((node) => node.addresses.name === name).length === 1 ? name : short(id);
}

/** A text of the node, with names instead of the short ids of members. Its commands stay valid. @param {string} text */
export function withNames(text) {
  return text.replace(/(?<=^| )[0-9a-f]{8}(?![\w/-])/g, (word) => {
    const member = cluster.status?.nodes.find(({ id }) => short(id) === word);
    return member ? nodeArgument(member.id) : word;
  });
}

/** A message of the node as a sentence that calls members by their names. @param {string} text */
export function reported(text) {
  return sentence(withNames(text));
}

/** @param {Federation} federation @param {number} member */
export function regionName(federation, member) {
  const region = federation.clusters.find((other) => other.member === member);
  return region?.region || short(region?.id ?? String(member));
}

/** The name of a bucket with its number for `SELECT`, which `SWAPDB` changes. @param {string} name */
export function bucketLabel(name) {
  const bucket = cluster.status?.buckets.find((other) => other.name === name);
  return bucket ? `${name} (db ${bucket.number})` : name;
}

/** The members by zone and name. @param {Status} status */
export function members(status) {
  const order = (/** @type {Member} */ node) => `${node.zone} ${nodeName(node.id)}`;
  return status.nodes.toSorted((one, other) => order(one).localeCompare(order(other), "en", { numeric: true }));
}

/** The last status. Throws the reason if there is none. */
export function knownStatus() {
  if (cluster.status) return cluster.status;
  throw cluster.error ?? new ApiError(0, "the node has not answered yet");
}

/** The names of the buckets that can contain queues, locks and streams, if the user may see the status. */
export function strongBuckets() {
  const services = ["kv", "lock", "queue"];
  return cluster.status?.buckets
    .filter(({ shards, policy }) => shards && services.includes(policy.service))
    .map(({ name }) => name);
}
