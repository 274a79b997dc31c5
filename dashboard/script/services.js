// This file recognises the instances of services among the keys of a scan.

/** CoreDNS keeps its records below this prefix by default. */
const COREDNS_PREFIX = "/skydns/";
/** `quorate ctl register` reports a failing check at this prefix and the instance's key. */
const FAILING_PREFIX = "failing-checks/";

/**
 * @typedef {object} Service
 * @property {ByteString} folder
 * @property {(Stored & { address: string })[]} instances
 */

/**
 * Returns the fields of a value, or no fields if the value is not a JSON object.
 * @param {ByteString} value
 * @returns {Record<string, unknown>}
 */
function fieldsOf(value) {
  if (!/^\s*\{/.test(value)) return {};

  try {
    return JSON.parse(decoded(rawBytes(value)) ?? "{}");
  } catch {
    return {};
  }
}

/**
 * Returns the address in a key that `quorate ctl register` wrote, or in a record of CoreDNS's etcd plugin.
 * @param {Stored} stored
 * @returns {string | undefined}
 */
function addressOf({ key, value }) {
  if (!key.includes("/")) return undefined;

  const { Addr, host, port } = fieldsOf(value);
  if (typeof Addr === "string") return Addr;
  if (typeof host !== "string") return undefined;
  if (typeof port === "number" && port > 0) return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;

  // A DNS record needs no port. Elsewhere, a host alone is more likely an application's setting.
  return key.startsWith(COREDNS_PREFIX) ? host : undefined;
}

/**
 * Returns the tags and the metadata of an instance, one line for each if it has any.
 * @param {Record<string, unknown>} fields
 */
function detailsOf({ Tags, Metadata }) {
  /** @param {unknown} value */
  const text = value => (typeof value === "string" ? value : JSON.stringify(value));
  const tags = Array.isArray(Tags) ? Tags.map(text).join(", ") : "";
  const pairs = Object.entries(typeof Metadata === "object" ? (Metadata ?? {}) : {});
  return [tags && `tags: ${tags}`, pairs.map(([name, value]) => `${name}=${text(value)}`).join(", ")].filter(Boolean);
}

/** @param {Scan} scan */
function servicesOf(scan) {
  /** @type {Map<ByteString, Service>} */
  const services = new Map();

  for (const stored of scan.keys) {
    const address = addressOf(stored);
    if (address === undefined) continue;

    const folder = folderOf(stored.key);
    const service = services.get(folder) || { folder, instances: [] };
    service.instances.push({ ...stored, address });
    services.set(folder, service);
  }

  return [...services.values()];
}
