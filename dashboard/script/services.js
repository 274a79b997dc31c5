// This file finds the registered service instances among the scanned keys.

/** CoreDNS keeps its records below this prefix by default. */
const COREDNS_PREFIX = "/skydns/";
/** `quorate ctl register` reports a failing check at this prefix and the instance's key. */
const FAILING_PREFIX = "failing-checks/";

/** These are the fields of the endpoints that etcd's naming resolver and `quorate ctl register` write. */
const ENDPOINT_FIELDS = ["Op", "Addr", "Metadata", "Tags"];

/**
 * @typedef {object} Service
 * @property {ByteString} directory
 * @property {(Stored & { address: string })[]} instances
 * @property {number} failing This many further instances fail their checks. Their keys are absent meanwhile.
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

/**
 * Returns whether a key with an address is certainly an instance. An application's configuration may have an address,
 * too, such as {"host": "db", "port": 5432}. But it has no lease, and it is not in the form of an endpoint.
 * @param {Stored} stored
 */
const isRegistered = ({ key, value, lease }) =>
  Boolean(lease) ||
  key.startsWith(COREDNS_PREFIX) ||
  Object.keys(fieldsOf(value)).every(name => ENDPOINT_FIELDS.includes(name));

/**
 * Returns the services of a scan in the order of their names. A directory is a service if it has a registered or a failing
 * instance. Then all addresses in it are instances, as they are for clients.
 * @param {Scan} scan
 * @param {Stored[]} reports These are the reports of failing checks.
 */
function servicesOf(scan, reports) {
  /** @type {Map<ByteString, Service>} */
  const services = new Map();
  /** @param {ByteString} key */
  const serviceOf = key => {
    const directory = directoryOf(key);
    if (!services.has(directory)) services.set(directory, { directory, instances: [], failing: 0 });
    return present(services.get(directory));
  };

  for (const stored of scan.keys) {
    const address = addressOf(stored);
    if (address !== undefined) serviceOf(stored.key).instances.push({ ...stored, address });
  }
  for (const { key } of reports) serviceOf(key.slice(FAILING_PREFIX.length)).failing++;

  return [...services.values()]
    .filter(({ directory, instances, failing }) => directory && (failing || instances.some(isRegistered)))
    .sort((one, other) => (one.directory < other.directory ? -1 : 1));
}
