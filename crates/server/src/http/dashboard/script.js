"use strict";
const INTERVAL_MS = 2000, CALL_LIMIT_MS = 5000, LOOK_WAIT_MS = 1500, RETRY_MS = 1000;
const CHILDREN_MAX = 200, VERSIONS_MAX = 50, LEASES_MAX = 50, CHANGES_MAX = 200, VALUE_BYTES_MAX = 4096, HISTORY_BYTES_MAX = 4 << 20;
const RANGES = { 5: "5 min", 15: "15 min", 60: "1 h" };
const QUOTA_WARNING = 0.8, READ_MS = 1000, RECENT_SECONDS = 3 * INTERVAL_MS / 1000;
const $ = id => document.getElementById(id);
const delay = milliseconds => new Promise(done => setTimeout(done, milliseconds));

// ---- bytes and their text

const bytesOf = text => Uint8Array.from(atob(text || ""), c => c.charCodeAt(0));
const base64 = bytes => btoa(Array.from(bytes, b => String.fromCharCode(b)).join(""));
const utf8 = text => new TextEncoder().encode(text);
const escaped = bytes => Array.from(bytes, b => `\\x${b.toString(16).padStart(2, "0")}`).join("");
function decoded(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return undefined;
  }
}
// Text that `typed` turns back into the same bytes. Invisible characters and bytes that are no UTF-8 appear as \xNN.
function shown(bytes, kept = "") {
  const text = decoded(bytes);
  if (text !== undefined) return text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|\\(?=x[0-9a-f]{2})/giu, c => kept.includes(c) ? c : escaped(utf8(c)));
  return Array.from(bytes, b => {
    const c = String.fromCharCode(b);
    return kept.includes(c) || (b > 31 && b < 127 && c !== "\\") ? c : escaped([b]);
  }).join("");
}
const shownValue = bytes => shown(bytes, "\n\t");
function typed(text) {
  const parts = text.split(/((?:\\x[0-9a-f]{2})+)/i).map((part, at) => at % 2 ? Uint8Array.from(part.slice(2).split(/\\x/i), code => parseInt(code, 16)) : utf8(part));
  const all = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let end = 0;
  for (const part of parts) {
    all.set(part, end);
    end += part.length;
  }
  return all;
}
const startsWith = (bytes, prefix) => prefix.every((byte, at) => bytes[at] === byte);
// The first key after all keys with this prefix; "\0" stands for the end of all keys.
function prefixEnd(prefix) {
  const end = Array.from(prefix);
  while (end.length && end[end.length - 1] === 255) end.pop();
  if (!end.length) return Uint8Array.of(0);
  end[end.length - 1]++;
  return Uint8Array.from(end);
}

// ---- numbers and elements

const hex = id => BigInt(id || 0).toString(16);
const count = value => Number(value || 0).toLocaleString("en-US");
const UNITS = {
  rate: [[1, ""], [1e3, "k"], [1e6, "M"]],
  seconds: [[1e-6, "µs"], [1e-3, "ms"], [1, "s"]],
  bytes: [[1, "B"], [2 ** 10, "KiB"], [2 ** 20, "MiB"], [2 ** 30, "GiB"], [2 ** 40, "TiB"]],
};
const unitOf = (kind, value) => UNITS[kind].findLast(([factor]) => value >= factor) || UNITS[kind][0];
function amount(kind, value) {
  if (value === undefined) return "-";
  const [factor, unit] = unitOf(kind, value), figure = value / factor;
  return `${figure.toFixed(figure >= 100 || (kind === "bytes" && Number.isInteger(figure)) ? 0 : 1)} ${unit}`.trim();
}
const size = bytes => amount("bytes", Number(bytes || 0));
function duration(seconds) {
  const [days, hours, minutes] = [seconds / 86400, seconds / 3600 % 24, seconds / 60 % 60].map(Math.floor);
  return days ? `${days} d ${hours} h` : hours ? `${hours} h ${minutes} min` : minutes ? `${minutes} min` : `${Math.max(0, Math.floor(seconds))} s`;
}
const clock = date => date.toLocaleTimeString("en-GB");
function element(name, properties = {}, ...children) {
  const made = document.createElement(name);
  for (const [key, value] of Object.entries(properties)) key in made ? made[key] = value : made.setAttribute(key, value);
  made.append(...children);
  return made;
}
const bytesText = (text, properties = {}) => element("span", { className: "bytes", ...properties }, text);
const small = text => element("small", {}, text);
// A cell is its content, or a list of contents with the class as its last entry.
const row = (...cells) => element("tr", {}, ...cells.map(cell => {
  if (!Array.isArray(cell)) return element("td", {}, cell);
  return element("td", { className: cell.at(-1) }, ...cell.slice(0, -1));
}));
// Replaces only what changed, so that the focus and selected text survive.
function renew(parent, made) {
  const old = [...parent.childNodes];
  if (old.length !== made.length) return parent.replaceChildren(...made);
  return made.forEach((node, at) => {
    if (old[at].isEqualNode(node)) return;
    if (!["TR", "DIV"].includes(node.nodeName) || old[at].nodeName !== node.nodeName) return old[at].replaceWith(node);
    old[at].className = node.className;
    return renew(old[at], [...node.childNodes]);
  });
}
function fill(id, rows, ifNone) {
  // On narrow screens each cell shows the title of its column.
  const labels = [...$(id).closest("table").tHead.rows[0].cells].map(header => header.textContent);
  for (const { cells } of rows) [...cells].forEach((cell, at) => { cell.dataset.label = labels[at]; });
  renew($(id), rows.length ? rows : [element("tr", {}, element("td", { colSpan: 12, className: "soft" }, ifNone))]);
}
// A screen reader repeats a text that is set again, so only changes are set.
function say(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
  if ($(id).matches(".notice")) $(id).hidden = !text;
}

// ---- the place: what the address shows, so that reload, Back and links work

const VIEWS = { cluster: "cluster", keys: "keys-view", leases: "leases-view" };
const START = { view: "cluster", api: "v3", prefix: "", key: "", range: "15" };
let place = { ...START };
function placeOf(hash) {
  const [view, query] = hash.slice(1).split("?"), found = { ...START, ...Object.fromEntries(new URLSearchParams(query)) };
  return { ...found, view: Object.hasOwn(VIEWS, view) ? view : START.view, api: found.api === "v2" ? "v2" : "v3", range: Object.hasOwn(RANGES, found.range) ? found.range : START.range };
}
function linkTo(change) {
  const to = { ...place, ...change }, query = Object.keys(START).filter(name => name !== "view" && to[name] !== START[name]);
  return `#${to.view}${query.length ? "?" : ""}${query.map(name => `${name}=${encodeURIComponent(to[name]).replaceAll("%2F", "/")}`).join("&")}`;
}
const go = change => { location.hash = linkTo(change); };
const linkToKey = name => linkTo({ view: "keys", api: "v3", prefix: name.slice(0, name.lastIndexOf("/") + 1), key: name });
const current = (isCurrent, value = "true") => isCurrent ? { "aria-current": value } : {};
const choice = (id, name, texts) => $(id).replaceChildren(...Object.entries(texts).map(([value, text]) =>
  element("a", { href: linkTo(name === "api" ? { api: value, prefix: "", key: "" } : { [name]: value }), ...current(place[name] === value) }, text)));
function route() {
  const before = place, hadFocus = document.activeElement?.closest("nav, tbody")?.id;
  place = placeOf(location.hash);
  for (const [view, id] of Object.entries(VIEWS)) {
    $(id).hidden = needsLogin || view !== place.view;
    const link = $(`to-${view}`);
    link.href = linkTo({ view });
    view === place.view ? link.setAttribute("aria-current", "page") : link.removeAttribute("aria-current");
  }
  $("views").hidden = $("pause").hidden = needsLogin;
  choice("ranges", "range", RANGES);
  choice("apis", "api", { v3: "v3", v2: "v2" });
  if (hadFocus === "ranges" || hadFocus === "apis") $(hadFocus).querySelector("[aria-current]").focus();
  drawCharts();
  if (needsLogin) return;
  if (place.view === "leases") showLeases();
  if (place.view !== "keys") return;
  const isElsewhere = place.api !== before.api || place.prefix !== before.prefix;
  if (isElsewhere || !listing) browse(hadFocus === "keys" || hadFocus === "crumbs");
  else markChosen();
  if (place.api !== before.api || place.key !== before.key || !chosen) {
    openKey();
    if (place.key) showPanel();
  }
}

// On narrow screens the panel of a key is below the list.
const showPanel = () => $("key").scrollIntoView({ block: matchMedia("(max-width: 800px)").matches ? "start" : "nearest" });

// ---- who answers at an address
//
// An advertised URL may lead the browser to another cluster, and a tunnel may be moved while the page is open. IDs do not tell
// clusters apart, because equal peer URLs give equal IDs. So the page recognises processes, by their metrics, which need no
// token. The first process at the page's own address defines the cluster. Every other process must agree with a known one.

class Stranger extends Error {}
// A "base" is the page's own address, "", or a client URL. `homeId` is the member that last answered at "".
let homeId = "", clusterId = "", isHomeStrange = false;
const members = new Map(), failing = new Set();
// The known processes, each with its last look. A process that is not `isSettled` is compared again at every look.
const processes = new Map();

const isLoopback = ({ hostname }) => /^(127(\.\d+){3}|0\.0\.0\.0|\[::1?\]|\[::ffff:7f\w\w:\w+\]|(.+\.)?localhost\.?)$/.test(hostname);
const urlsOf = member => (member?.clientURLs || []).filter(url => /^https?:/.test(url) && URL.canParse(url)).map(url => new URL(url));
// The client URLs that are worth a look. A loopback URL means nothing to a browser on another machine or behind a tunnel, and
// a token from an https page must not travel in plain text.
function basesOf(member) {
  const isLocal = isLoopback(location) && urlsOf(members.get(homeId)?.member).some(url => isLoopback(url) && url.port === location.port);
  const usable = urlsOf(member).filter(url => (isLocal || !isLoopback(url)) && (url.protocol === "https:" || location.protocol === "http:"));
  return usable.map(url => url.origin === location.origin ? "" : url.origin);
}
// The addresses at which members were recognised, the ones that failed last behind all others.
function bases() {
  const all = new Set(["", ...[...members.values()].map(seen => seen.base || "")]);
  return [...all].sort((one, other) => failing.has(one) - failing.has(other));
}

// A redirect would take a request to an address that the page has not checked.
const request = (url, options) => fetch(url, { redirect: "error", cache: "no-store", signal: AbortSignal.timeout(CALL_LIMIT_MS), ...options });
async function readLook(base) {
  const response = await request(`${base}/metrics`);
  if (!response.ok) throw new Error(response.statusText);
  const metrics = parseMetrics(await response.text()), { id, sums } = metrics;
  return {
    metrics, id, at: Date.now() / 1000, process: `${id} ${sums.process_start_time_seconds}`, digest: sums.quorate_state_digest,
    term: sums.quorate_raft_term, applied: sums.etcd_server_proposals_applied_total, lastIndex: sums.quorate_raft_last_index,
  };
}
// A new look at a known process of another member, at the page's own address if possible.
async function witnessOf(look) {
  const isWitness = other => processes.has(other.process) && other.id !== look.id;

  // A load balancer at the page's own address may offer the members in turn.
  for (let tries = 0; tries <= look.metrics.peers.size; tries++) {
    const other = await readLook("").catch(() => undefined);
    if (!other) break;
    if (isWitness(other)) return other;
  }

  const others = bases().filter(Boolean).map(base => readLook(base).then(other => isWitness(other) ? other : Promise.reject()));
  return Promise.any(others).catch(() => undefined);
}
// Two members of one cluster are connected and in the same term, their logs end at the same place, and equal applied indexes
// mean equal data. The looks at the witness before and after `look` allow for writes in between.
function agrees(before, look, after) {
  return look.metrics.peers.has(hex(after.id)) && after.metrics.peers.has(hex(look.id)) && look.term === after.term
    && look.at - before.at < RECENT_SECONDS && before.applied <= look.lastIndex && look.applied <= after.lastIndex
    && [before, after].every(({ applied, digest }) => applied !== look.applied || digest === look.digest);
}
// Without a witness, only unchanged data tells a member from a server of another cluster. All empty stores have the digest 0.
function continues(last, look) {
  return (look.id === last.id || members.has(look.id)) && look.digest > 0 && look.digest === last.digest && look.applied >= last.applied;
}
// `earlier` is what `processes` held before the look began.
async function recognise(base, look, earlier) {
  const isHome = base === "", accept = isSettled => Boolean(processes.set(look.process, { look, isSettled }));
  if (!look.id || look.digest === undefined) return false;
  if (processes.get(look.process)?.isSettled || (isHome && !processes.size)) return accept(true);

  const after = await witnessOf(look);
  if (after) {
    const witness = earlier.get(after.process);
    if (processes.has(after.process)) processes.set(after.process, { ...processes.get(after.process), look: after });
    // Agreement on an empty store proves little, so such a process stays under comparison.
    if (witness && agrees(witness.look, look, after)) return accept(isHome || (witness.isSettled && look.digest > 0));
    if (!processes.get(look.process)?.isSettled) processes.delete(look.process);
    return processes.has(look.process);
  }

  if (processes.has(look.process)) return accept(processes.get(look.process).isSettled);
  return isHome && [...processes.values()].some(known => continues(known.look, look)) && accept(true);
}
// Looks at an address, and fails unless a process of this cluster answers there.
async function identify(base) {
  const earlier = new Map(processes);
  const look = await readLook(base).catch(error => {
    if (base === "") isHomeStrange = false;
    throw error;
  });
  const isKnown = await recognise(base, look, earlier);
  if (base === "") isHomeStrange = !isKnown;
  if (!isKnown) throw new Stranger();
  if (base === "") homeId = look.id;
  return look;
}
// Every call begins with this check, because the process at an address can change at any time. Concurrent calls share one.
const checks = new Map();
function check(base) {
  if (!checks.has(base)) checks.set(base, identify(base).finally(() => checks.delete(base)));
  return checks.get(base);
}
// Catches most changes between a check and its call.
function checkHeader(header) {
  clusterId ||= header?.cluster_id;
  if (header?.cluster_id && header.cluster_id !== clusterId) throw new Stranger();
}

// ---- calls

class Refused extends Error {}
let token = "", lastUser = "", needsLogin = false, answering = "";
const authorization = () => token ? { Authorization: token } : {};
// The caller of `post` and `ask` checks the address first.
function post(base, path, body, signal) {
  const headers = { "Content-Type": "application/json", ...authorization() };
  // The query tells the member that this client knows that its certificate names no user here.
  return request(`${base}${path}?dashboard`, { method: "POST", headers, body: JSON.stringify(body), signal });
}
async function ask(base, path, body) {
  const response = await post(base, path, body, AbortSignal.timeout(CALL_LIMIT_MS)), answer = await response.json();
  if (!response.ok) throw new Refused(answer.message || response.statusText);
  checkHeader(answer.header);
  return answer;
}
// Passwords and changes cannot be taken back, so they go only to the address that the user chose.
async function askHome(path, body) {
  await check("").catch(error => {
    throw new Refused(`Not sent. ${error instanceof Stranger ? STRANGE_HOME : "The member at this page's address does not answer. Open the dashboard of another member."}`);
  });
  return ask("", path, body);
}
const STRANGE_HOME = "The server at this page's address restarted or was replaced, and the page cannot confirm that it belongs to the same cluster. Reload the page to use that server.";
const isLoginRefusal = error => /user name is empty|invalid auth token|revision of auth store is old/.test(error.message);
// Asks the members in turn until one answers. Only for calls that read.
async function call(path, body) {
  let failure;
  for (const base of bases()) {
    try {
      await check(base);
      const answer = await ask(base, path, body);
      failing.delete(base);
      answering = answer.header?.member_id || answering;
      return answer;
    } catch (error) {
      // A member that restarted may not know the token, while the others do.
      if (error instanceof Refused && !(token && isLoginRefusal(error))) {
        if (isLoginRefusal(error)) askLogin();
        throw error;
      }
      failing.add(base);
      failure = error;
    }
  }
  if (failure instanceof Refused) askLogin();
  throw failure;
}
function reason(error) {
  if (/permission denied/.test(error.message)) return "Permission denied. The roles of this user do not allow this.";
  if (error instanceof Stranger) return "The page cannot confirm that the server that answers belongs to this cluster.";
  if (error.name === "TimeoutError") return "The cluster does not answer in time.";
  return error instanceof Refused ? error.message.replace(/^etcdserver: /, "") : "No member answers.";
}

// ---- login

function askLogin() {
  if (needsLogin) return;
  token = "";
  needsLogin = true;
  closeWatch();
  $("confirm").close();
  listing = chosen = undefined;
  browseTurn++;
  keyTurn++;
  for (const id of ["facts", "members", "keys", "crumbs", "history", "value", "leases", "lease-count", "key-title", "key-facts", "keys-note", "key-note", "history-note", "user"]) $(id).replaceChildren();
  for (const id of ["prefix", "editor-name", "editor-value"]) $(id).value = "";
  for (const id of ["alarms", "warnings", "failure"]) say(id, "");
  $("logout").hidden = true;
  $("login").hidden = false;
  showState("login needed", "warn");
  route();
  $("login-name").focus();
}
$("login-form").onsubmit = async event => {
  event.preventDefault();
  const name = $("login-name").value, password = $("login-password").value;
  $("login-password").value = "";
  say("login-failure", "");
  try {
    token = (await askHome("/v3/auth/authenticate", { name, password })).token;
    needsLogin = false;
    // After an expired login, the same user finds unsaved texts again.
    if (name !== lastUser) edits.clear();
    lastUser = name;
    $("login").hidden = true;
    $("logout").hidden = false;
    $("user").textContent = name;
    route();
    await tick();
  } catch (error) {
    say("login-failure", reason(error));
    $("login-password").focus();
  }
};
$("logout").onclick = () => {
  go({ prefix: "", key: "" });
  edits.clear();
  askLogin();
};

// ---- metrics of one member

const LINE = /^([a-zA-Z_:][\w:]*)(?:\{(.*)\})? (\S+)$/;
function parseMetrics(text) {
  const found = { sums: {}, buckets: {}, peers: new Set(), version: "", id: "" };
  for (const line of text.split("\n")) {
    const match = LINE.exec(line);
    if (!match) continue;
    const [, name, labels = "", value] = match;
    if (name.endsWith("_bucket")) {
      const bound = /le="([^"]+)"/.exec(labels)[1], kept = found.buckets[name] ||= {};
      kept[bound] = (kept[bound] || 0) + Number(value);
    } else {
      found.sums[name] = (found.sums[name] || 0) + Number(value);
      if (name === "quorate_build_info") found.version = /version="([^"]+)"/.exec(labels)[1];
      if (name === "etcd_server_id") found.id = String(BigInt(`0x${/server_id="(\w+)"/.exec(labels)[1]}`));
      if (name === "etcd_network_active_peers" && value === "1") found.peers.add(/Remote="([^"]+)"/.exec(labels)[1]);
      if (name === "grpc_server_handled_total" && !labels.includes('grpc_code="OK"')) found.sums.failed = (found.sums.failed || 0) + Number(value);
    }
  }
  return found;
}
// The 99th percentile of what a histogram counted between two looks.
function percentile99(before, after, name) {
  const counts = Object.entries(after.buckets[name] || {}).map(([bound, value]) => [bound === "+Inf" ? Infinity : Number(bound), value - (before.buckets[name]?.[bound] || 0)]);
  counts.sort(([one], [other]) => one - other);
  const wanted = (counts.at(-1)?.[1] || 0) * 0.99;
  let below = 0, floor = 0;
  for (const [bound, reached] of wanted ? counts : []) {
    if (reached >= wanted) return bound === Infinity ? floor : floor + (bound - floor) * (wanted - below) / (reached - below);
    [below, floor] = [reached, bound];
  }
  return undefined;
}
// What happened between two looks, in the form of a row of /dashboard/history.
function sampleOf(before, after) {
  const grown = name => (after.metrics.sums[name] || 0) - (before.metrics.sums[name] || 0), seconds = after.at - before.at;
  if (grown("grpc_server_handled_total") < 0 || grown("process_start_time_seconds") > 1) return undefined;
  return {
    from: before.at, to: after.at,
    requests: grown("grpc_server_handled_total") / seconds,
    failed: Math.max(0, grown("failed")) / seconds,
    latency: percentile99(before.metrics, after.metrics, "etcd_server_request_duration_seconds_bucket"),
    sync: percentile99(before.metrics, after.metrics, "etcd_disk_wal_fsync_duration_seconds_bucket"),
    bytes: after.metrics.sums.etcd_mvcc_db_total_size_in_use_in_bytes,
  };
}
// Each member keeps an hour of measurements, so that a reload loses none. They also fill the gap after a pause of this page.
async function loadHistory(seen, base) {
  const response = await request(`${base}/dashboard/history`, { headers: authorization() });
  // The next look asks again. If the token has expired, the next call shows the login form.
  seen.lacksHistory = response.status === 401;
  if (!response.ok) return;
  const { interval_seconds: interval, columns, rows } = await response.json();
  if (!rows.length) return;
  const now = Date.now() / 1000, newest = rows.at(-1)[0];
  // The newest row is at most one interval old, unless the clocks of the member and this machine differ.
  const shift = newest > now || newest < now - 2 * interval ? now - newest : 0;
  const samples = rows.map(values => {
    const sample = Object.fromEntries(columns.map((column, at) => [column, values[at] ?? undefined]));
    return { ...sample, from: sample.time + shift - interval, to: sample.time + shift };
  });
  const [first, last] = [samples[0].from, samples.at(-1).to];
  seen.samples = [...seen.samples.filter(sample => sample.to <= first), ...samples, ...seen.samples.filter(sample => sample.from >= last - interval / 2 && sample.to > last)];
}

// ---- charts

const CHARTS = [
  { name: "requests", title: "Requests per second (red: failed)", second: "failed", kind: "rate" },
  { name: "latency", title: "Latency of requests, p99", kind: "seconds" },
  { name: "sync", title: "Sync of the log, p99", kind: "seconds" },
  { name: "bytes", title: "Data in use", kind: "bytes" },
];
const HEIGHT = 150, LEFT = 52, BOTTOM = 18, TOP = 8, RIGHT = 6;
let pointed;
$("charts").replaceChildren(...CHARTS.map(({ name, title }) => element("figure", {}, element("figcaption", {}, title), element("div", { id: name, className: "figure" }, "-"))));
function drawn(name, attributes, text = "") {
  const made = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.textContent = text;
  return made;
}
for (const { name } of CHARTS) {
  const chart = drawn("svg", { id: `${name}-chart`, role: "img" });
  chart.onpointermove = event => {
    const { left, width } = chart.getBoundingClientRect();
    pointed = Math.min(1, Math.max(0, (event.clientX - left - LEFT) / (width - LEFT - RIGHT)));
    drawCharts();
  };
  chart.onpointerleave = () => {
    pointed = undefined;
    drawCharts();
  };
  $(name).after(chart);
}
// One value for each step of time: the rates of all members added up; of everything else, the highest member.
function merged(column, isRate, start, step, steps) {
  const all = Array(steps).fill(undefined);
  for (const { samples } of members.values()) {
    const sums = Array(steps).fill(0), covered = Array(steps).fill(0);
    for (const sample of samples) {
      if (sample[column] === undefined) continue;
      for (let at = Math.max(0, Math.floor((sample.from - start) / step)); at < steps && start + at * step < sample.to; at++) {
        const overlap = Math.min(sample.to, start + (at + 1) * step) - Math.max(sample.from, start + at * step);
        // A peak belongs to the step that has most of its time, so that it does not look wider than it was.
        if (overlap <= 0 || (!isRate && overlap * 2 < Math.min(step, sample.to - sample.from))) continue;
        sums[at] = isRate ? sums[at] + sample[column] * overlap : Math.max(sums[at], sample[column]);
        covered[at] += overlap;
      }
    }
    covered.forEach((seconds, at) => {
      if (seconds) all[at] = isRate ? (all[at] || 0) + sums[at] / seconds : Math.max(all[at] || 0, sums[at]);
    });
  }
  return all;
}
// The distance of an axis's marks: 1, 2 or 5 times a power of ten, in the unit that fits.
function markStep(top) {
  const power = 10 ** Math.floor(Math.log10(top / 3));
  return power * [1, 2, 5, 10].find(factor => top / (factor * power) <= 4);
}
function drawCharts() {
  if (place.view !== "cluster" || needsLogin) return;
  const seconds = place.range * 60, step = seconds > 1000 ? 30 : 10, now = Date.now() / 1000, steps = seconds / step + 2;
  const start = (Math.floor(now / step) + 2 - steps) * step;
  const labelEvery = seconds / (seconds > 1000 ? 4 : seconds > 400 ? 3 : 5);
  for (const { name, title, second, kind } of CHARTS) {
    const chart = $(`${name}-chart`), width = chart.clientWidth, isRate = kind === "rate", lines = [name, second].filter(Boolean);
    const x = time => LEFT + (1 - (now - time) / seconds) * (width - LEFT - RIGHT);
    const values = lines.map(line => merged(line, isRate, start, step, steps));
    const top = Math.max(...values.flat().filter(value => value !== undefined), 0) || 1;
    const [factor, unit] = unitOf(kind, top), mark = markStep(top / factor), marks = Math.ceil(top / factor / mark), ceiling = marks * mark * factor;
    const y = value => HEIGHT - BOTTOM - value / ceiling * (HEIGHT - BOTTOM - TOP);
    const parts = [];
    for (let at = 0; at <= marks; at++) {
      const height = y(at * mark * factor);
      parts.push(drawn("line", { x1: LEFT, x2: width - RIGHT, y1: height, y2: height }));
      parts.push(drawn("text", { x: LEFT - 6, y: height + 3.5, "text-anchor": "end" }, at ? `${Number((at * mark).toPrecision(3))}${isRate ? `${unit}/s` : ` ${unit}`}` : "0"));
    }
    for (let time = Math.ceil((now - seconds) / labelEvery) * labelEvery; time < now; time += labelEvery) {
      if (x(time) > LEFT + 12 && x(time) < width - 16) parts.push(drawn("text", { x: x(time), y: HEIGHT - 4, "text-anchor": "middle" }, clock(new Date(time * 1000)).slice(0, 5)));
    }
    values.forEach((line, index) => {
      if (index && !line.some(Boolean)) return;
      let path = "", drawnUntil = -9;
      line.forEach((value, at) => {
        const time = Math.min(now, start + (at + .5) * step);
        if (value === undefined || time < now - seconds) return;
        // Two steps without a measurement leave a gap. A lone point is a line to itself.
        path += `${at - drawnUntil > 2 ? `M${x(time).toFixed(1)} ${y(value).toFixed(1)}` : ""}L${x(time).toFixed(1)} ${y(value).toFixed(1)}`;
        drawnUntil = at;
      });
      parts.push(drawn("path", { d: path, class: index ? "second" : "first" }));
    });
    const time = pointed === undefined ? now : now - seconds * (1 - pointed);
    let at = Math.min(steps - 1, Math.floor((time - start) / step));
    if (pointed === undefined) at = values[0].findLastIndex((value, at) => value !== undefined && at > steps - 5);
    else parts.push(drawn("line", { x1: x(time), x2: x(time), y1: TOP, y2: HEIGHT - BOTTOM, class: "pointed" }));
    const figure = amount(kind, values[0][at]), failed = values[1]?.[at];
    $(name).replaceChildren(figure, ...(failed >= .05 ? [element("small", { className: "refusal" }, ` ${amount(kind, failed)} failed`)] : []),
      ...(pointed === undefined ? [] : [element("small", { className: "soft" }, ` at ${clock(new Date(time * 1000))}`)]));
    chart.setAttribute("viewBox", `0 0 ${width} ${HEIGHT}`);
    chart.setAttribute("aria-label", `${title}, last ${RANGES[place.range]}: now ${figure}, highest ${amount(kind, top)}`);
    chart.replaceChildren(...parts);
  }
}
new ResizeObserver(drawCharts).observe($("charts"));

// ---- members

// Looks at one member. A member that hangs keeps its last state until the look times out, and delays no other member.
async function lookAt(seen) {
  if (seen.isAsked) return;
  seen.isAsked = true;
  let failure = "unreachable";
  const { ID } = seen.member, urls = basesOf(seen.member).sort((one, other) => (other === seen.base) - (one === seen.base));
  for (const base of new Set(ID === homeId ? ["", ...urls] : urls)) {
    try {
      const look = await check(base), { last } = seen;
      if (look.id !== ID) continue;
      const status = await ask(base, "/v3/maintenance/status", {});
      if (status.header.member_id !== ID) continue;

      const sample = last && sampleOf(last, look);
      if (sample) seen.samples.push(sample);
      if (seen.lacksHistory || !(look.at - last?.at < RECENT_SECONDS)) await check(base).then(() => loadHistory(seen, base)).catch(() => {});
      seen.samples = seen.samples.filter(sample => sample.to > look.at - 3700);
      Object.assign(seen, { base, status, last: look, failure: "", lostAt: undefined, isAsked: false });
      failing.delete(base);
      return;
    } catch (error) {
      failing.add(base);
      if (error instanceof Stranger && base === (seen.base ?? base)) failure = "not confirmed";
      if (error.name === "TimeoutError") failure = "does not answer";
      if (error instanceof Refused) failure = isLoginRefusal(error) ? "login needed" : error.message;
      // A member that refuses or hangs does so at its other URLs, too.
      if (error instanceof Refused || (error.name === "TimeoutError" && base === seen.base)) break;
    }
  }
  Object.assign(seen, { status: undefined, failure, lostAt: seen.lostAt || new Date(), isAsked: false });
}
const nameOf = id => members.get(id)?.member.name || hex(id);
function stateOf(seen, leader) {
  const { member, status, failure } = seen;
  if (!member.name && !status) return ["not started", "warn"];
  if (seen.isElsewhere) return [failure === "unreachable" ? "runs; no page at its URLs" : "runs; URLs not confirmed", "good"];
  if (!status) return failure ? [failure, "bad"] : ["connecting", "warn"];
  if (status.isLearner) return ["learner", "warn"];
  return member.ID === leader ? ["leader", "leader"] : ["follower", "good"];
}
const quotaOf = ({ status, last }) => Number(last?.metrics.sums.etcd_server_quota_backend_bytes || status?.dbSizeQuota || 0);
const inUse = ({ status, last }) => Number(last?.metrics.sums.etcd_mvcc_db_total_size_in_use_in_bytes || status?.dbSizeInUse || 0);
function dataCell(seen) {
  const used = inUse(seen), quota = quotaOf(seen);
  if (!(quota > 0 && quota < 2 ** 60)) return [size(used), small("no quota"), ""];
  const meter = element("meter", { max: quota, low: quota * QUOTA_WARNING, high: quota * .95, optimum: 0, value: used, "aria-label": "Share of the quota" });
  return [`${size(used)} of ${size(quota)}`, meter, ""];
}
function memberRow(seen, leader, newest) {
  const { member, status, last, lostAt } = seen, [state, tone] = stateOf(seen, leader), sums = last?.metrics.sums, sample = seen.samples.at(-1);
  const name = [member.name || "-", small((member.clientURLs || []).join(" ")), ""], id = element("code", {}, hex(member.ID));
  const pill = [element("span", { className: `pill ${tone}` }, state), ...(lostAt && tone === "bad" ? [small(`since ${clock(lostAt)}`)] : []), ""];
  if (!status) return row(name, pill, "", "", "", "", "", "", "", id);
  const behind = newest - Number(status.raftAppliedIndex), slow = sums?.etcd_debugging_mvcc_slow_watcher_total;
  const made = row(name, pill,
    [count(status.raftAppliedIndex), small(behind > 0 ? `${count(behind)} behind` : ""), "number"],
    dataCell(seen),
    [sums?.quorate_disk_free_bytes === undefined ? "-" : size(sums.quorate_disk_free_bytes), "number"],
    [sample ? sample.requests.toFixed(1) : "-", ...(sample?.failed >= .05 ? [small(`${sample.failed.toFixed(1)} failed`)] : []), "number"],
    [sums ? count(sums.etcd_debugging_mvcc_watcher_total) : "-", ...(slow ? [element("small", { className: "slow" }, `${count(slow)} slow`)] : []), "number"],
    [sums?.process_start_time_seconds ? duration(Date.now() / 1000 - sums.process_start_time_seconds) : "-", "number"],
    [last?.metrics.version || "-", small(`API of etcd ${status.version}`), ""], id);
  if (member.ID === leader) made.className = "lead";
  return made;
}
function showFacts(facts) {
  renew($("facts"), facts.map(([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, value))));
}
const GONE = {
  unreachable: "is unreachable",
  "does not answer": "does not answer",
  "not confirmed": "is not confirmed: the server at its URL is cut off, is catching up or belongs to another cluster",
};
const ALARMS = {
  NOSPACE: "The storage quota is used up. The cluster refuses writes until space is free and the alarm is disarmed.",
  CORRUPT: "The member's data differs from the data of other members.",
};
function alarmsOf(known) {
  const found = known.flatMap(({ status }) => status.errors || []).flatMap(text => [...text.matchAll(/memberID:(\d+)\s+alarm:(\w+)/g)]);
  return [...new Set(found.map(([, id, alarm]) => `Alarm ${alarm} at member ${nameOf(id)}. ${ALARMS[alarm] || ""}`.trim()))];
}
function showState(text, tone) {
  say("state", text);
  $("state").className = `pill ${tone}`;
  document.title = text === "healthy" ? "Quorate" : `${text} - Quorate`;
}

function takeMembers(listed) {
  for (const member of listed) {
    const seen = members.get(member.ID) || { samples: [] };
    members.set(member.ID, Object.assign(seen, { member }));
  }
  for (const id of members.keys()) if (!listed.some(member => member.ID === id)) members.delete(id);
}
let isTicking = false, isPaused = false, isLeaderless = false;
async function tick() {
  if (needsLogin || isTicking) return;
  isTicking = true;
  try {
    const answer = await call("/v3/cluster/member/list", {}).catch(error => {
      if (error instanceof Refused) throw error;
    });
    if (answer) takeMembers(answer.members || []);
    await Promise.race([Promise.all([...members.values()].map(lookAt)), delay(LOOK_WAIT_MS)]);
    if (!needsLogin) showCluster();
  } catch (error) {
    if (needsLogin) return;
    showState("refused", "bad");
    say("failure", reason(error));
  } finally {
    isTicking = false;
  }
}
function showCluster() {
  const all = [...members.values()].sort((one, other) => (one.member.name || "").localeCompare(other.member.name || "", "en", { numeric: true }));
  const known = all.filter(seen => seen.status), highest = figure => Math.max(0, ...known.map(figure));
  // The member at the page's own address has the last word on which members run.
  const home = known.find(seen => seen.base === ""), peers = new Set((home ? [home] : known).flatMap(seen => [...seen.last.metrics.peers]));
  const isLinked = seen => peers.has(hex(seen.member.ID));
  // Other members may reach a member whose client URLs serve gRPC only (--listen-client-http-urls) or lead the browser elsewhere.
  for (const seen of all) seen.isElsewhere = ["unreachable", "not confirmed"].includes(seen.failure) && !seen.last && isLinked(seen);
  for (const seen of all) if (seen.isElsewhere) seen.lostAt = undefined;
  const term = highest(({ status }) => Number(status.raftTerm));
  const leader = known.find(({ status }) => Number(status.raftTerm) === term && status.leader && status.leader !== "0")?.status.leader;
  const revision = highest(({ status }) => Number(status.header.revision));
  isLeaderless = !leader;
  fill("members", all.map(seen => memberRow(seen, leader, highest(({ status }) => Number(status.raftIndex)))), "no members");
  drawCharts();
  if (!known.length) {
    showState("no connection", "bad");
    say("failure", isHomeStrange ? STRANGE_HOME : "No member answers. The page keeps trying.");
    say("warnings", "");
    return;
  }
  showFacts([["Leader", leader ? nameOf(leader) : "none"], ["Term", count(term)], ["Revision", count(revision)],
    ["Keys", count(highest(({ last }) => last.metrics.sums.etcd_debugging_mvcc_keys_total || 0))],
    ["Leases", count(highest(({ last }) => last.metrics.sums.quorate_leases || 0))], ["Cluster ID", element("code", {}, hex(known[0].status.header.cluster_id))]]);
  const away = all.filter(seen => seen.failure && !seen.isElsewhere), alarms = alarmsOf(known);
  say("alarms", alarms.join("\n"));
  const warnings = away.map(({ member, failure }) => {
    const served = member.ID === homeId && answering !== homeId ? ` It served this page. The page reads from member ${nameOf(answering)} instead. To change keys, open that member's dashboard.` : "";
    return `Member ${nameOf(member.ID)} ${GONE[failure] || `refuses this page: ${failure}`}.${served}`;
  });
  const unlinked = home ? known.filter(seen => seen.member.ID !== home.member.ID && !isLinked(seen)) : [];
  for (const { member } of unlinked) warnings.push(`Member ${nameOf(home.member.ID)} has no connection to member ${nameOf(member.ID)}.`);
  if (isHomeStrange) warnings.push(STRANGE_HOME);
  for (const seen of known) {
    const share = inUse(seen) / quotaOf(seen);
    if (share >= QUOTA_WARNING && share < Infinity) warnings.push(`Member ${seen.member.name} uses ${Math.floor(share * 100)}% of its storage quota.`);
  }
  say("warnings", warnings.join("\n"));
  say("failure", leader ? "" : "The cluster has no leader. It refuses writes, and keys on this page may be out of date.");
  if (!leader) showState("no leader", "bad");
  else if (alarms.length) showState("alarm", "bad");
  else if (away.length || unlinked.length) showState(`${away.length + unlinked.length} of ${all.length} not reachable`, "warn");
  else if (isHomeStrange) showState("reload needed", "warn");
  else if (all.some(seen => !seen.status && !isLinked(seen))) showState("connecting", "warn");
  else showState("healthy", "good");
  if (watch && failing.has(watch.base)) watch.connection.abort();
  if (place.view === "leases") showLeases();
  if (place.view !== "keys") return;
  if (listing?.hasFailed) browse();
  followKey(revision);
}

// ---- leases

async function showLeases() {
  try {
    const { leases = [] } = await call("/v3/lease/leases", {});
    const asked = await Promise.all(leases.slice(0, LEASES_MAX).map(({ ID }) => call("/v3/lease/timetolive", { ID, keys: true }).catch(error => ({ ID, refusal: reason(error) }))));
    if (needsLogin) return;
    $("lease-count").textContent = leases.length > LEASES_MAX ? `${count(leases.length)}, the first ${LEASES_MAX} shown` : count(leases.length);
    fill("leases", asked.map(({ ID, refusal, grantedTTL, TTL, keys = [] }) => {
      const id = element("code", {}, hex(ID));
      if (refusal) return row(id, "", "", refusal);
      const links = keys.flatMap(key => [element("a", { className: "bytes", href: linkToKey(shown(bytesOf(key))) }, shown(bytesOf(key))), element("br")]);
      return row(id, [`${grantedTTL || 0} s`, "number"], [`${TTL || 0} s`, "number"], [...links, ""]);
    }), "no leases");
  } catch (error) {
    if (!needsLogin) fill("leases", [], reason(error));
  }
}

// ---- the list of keys

let listing, browseTurn = 0;
// Without a leader, a member can still tell what it knows.
const range = body => call("/v3/kv/range", { ...body, serializable: isLeaderless });
// The next entries below a prefix. A folder counts as one entry, and all its keys are skipped at once.
async function children(prefix, start) {
  const range_end = base64(prefix.length ? prefixEnd(prefix) : Uint8Array.of(0)), found = [];
  for (;;) {
    const { kvs = [], more } = await range({ key: base64(start), range_end, limit: "500", keys_only: true });
    for (const kv of kvs) {
      const key = bytesOf(kv.key), slash = key.indexOf(47, prefix.length), last = found.at(-1);
      if (last?.isFolder && startsWith(key, last.name)) continue;
      if (found.length === CHILDREN_MAX) return { found, next: start };
      const isFolder = slash >= 0 && slash + 1 < key.length, name = isFolder ? key.slice(0, slash + 1) : key;
      found.push({ name, isFolder });
      start = isFolder ? prefixEnd(name) : Uint8Array.from([...key, 0]);
    }
    if (!more) return { found };
  }
}
function entryRow({ name, isFolder }, hidden) {
  const change = isFolder ? { prefix: shown(name), key: "" } : { key: shown(name) };
  const link = element("a", { className: "bytes", href: linkTo(change) }, shown(name.slice(hidden)) || shown(name));
  link.dataset.key = isFolder ? "" : shown(name);
  const made = row(link, ["", "number"]);
  if (isFolder) {
    const counted = range({ key: base64(name), range_end: base64(prefixEnd(name)), count_only: true });
    counted.then(answer => { made.lastChild.textContent = count(answer.count); }, () => {});
  }
  return made;
}
async function showMore() {
  const turn = browseTurn, { prefix, next } = listing, hidden = prefix.lastIndexOf(47) + 1;
  const { found, next: after } = await children(prefix, next);
  if (turn !== browseTurn) return undefined;
  const rows = found.map(entry => entryRow(entry, hidden));
  $("keys").append(...rows);
  Object.assign(listing, { next: after, shown: listing.shown + found.length });
  say("keys-note", after ? `The first ${count(listing.shown)} names are shown.` : "");
  $("more").hidden = !after;
  markChosen();
  return rows[0];
}
$("more").onclick = async () => {
  $("more").disabled = true;
  try {
    (await showMore())?.querySelector("a").focus();
  } catch (error) {
    say("keys-note", reason(error));
  } finally {
    $("more").disabled = false;
  }
};
// The v2 tree, as far as users without a login may read it: v2 takes passwords only, and the page keeps none.
async function nodeOfV2(path) {
  const names = path.split("/").filter(name => name).map(encodeURIComponent);
  const [base] = bases();
  await check(base);
  const response = await request(`${base}/v2/keys/${names.join("/")}?sorted=true`, { credentials: "omit" });
  const answer = await response.json().catch(() => ({ message: "This member does not serve the v2 API." }));
  if (!response.ok) throw new Refused(response.status === 401 ? "The page cannot log in to the v2 API. Read these keys with etcdctl." : answer.message);
  return answer.node;
}
async function showV2(turn) {
  const node = await nodeOfV2(place.prefix), nodes = node.dir ? node.nodes || [] : [node];
  if (turn !== browseTurn) return;
  fill("keys", nodes.slice(0, CHILDREN_MAX).map(({ key, dir, ttl }) => {
    const link = element("a", { className: "bytes", href: linkTo(dir ? { prefix: `${key}/`, key: "" } : { key }) }, key.slice(key.lastIndexOf("/") + 1) + (dir ? "/" : ""));
    link.dataset.key = dir ? "" : key;
    return row(link, [ttl ? `${ttl} s` : "", "number"]);
  }), "no keys");
  say("keys-note", nodes.length > CHILDREN_MAX ? `The first ${CHILDREN_MAX} of ${count(nodes.length)} names are shown.` : "");
}
async function browse(takesFocus = false) {
  const turn = ++browseTurn, isV3 = place.api === "v3", prefix = typed(place.prefix);
  listing = { prefix, next: prefix.length ? prefix : Uint8Array.of(0), shown: 0 };
  $("prefix").value = place.prefix;
  $("keys-below").textContent = isV3 ? "Keys below" : "Time left";
  for (const id of ["watch-prefix", "new-key"]) $(id).hidden = !isV3;
  $("more").hidden = true;
  $("keys").setAttribute("aria-busy", "true");
  showCrumbs();
  try {
    if (isV3) {
      const old = [...$("keys").children];
      await showMore();
      if (turn !== browseTurn) return;
      for (const row of old) row.remove();
      if (!listing.shown) fill("keys", [], "no keys");
    } else {
      await showV2(turn);
    }
  } catch (error) {
    if (turn !== browseTurn || needsLogin) return;
    listing.hasFailed = !(error instanceof Refused);
    fill("keys", [], `${reason(error)}${/permission denied/.test(error.message) ? " Type a prefix that this user may read." : ""}`);
    say("keys-note", "");
  }
  $("keys").setAttribute("aria-busy", "false");
  markChosen();
  if (takesFocus) ($("keys").querySelector("a") || $("prefix")).focus();
}
function showCrumbs() {
  const parts = place.prefix.split("/").slice(0, -1), crumbs = [["all", ""], ...parts.map((part, at) => [`${part}/`, `${parts.slice(0, at + 1).join("/")}/`])];
  $("crumbs").replaceChildren(...crumbs.map(([name, prefix]) =>
    element("a", { className: "bytes", href: linkTo({ prefix, key: "" }), ...current(prefix === place.prefix, "location") }, name)));
}
function markChosen() {
  for (const link of $("keys").querySelectorAll("a")) {
    place.key && link.dataset.key === place.key ? link.setAttribute("aria-current", "true") : link.removeAttribute("aria-current");
  }
}
$("browse").onsubmit = event => {
  event.preventDefault();
  if ($("prefix").value === place.prefix) browse();
  else go({ prefix: $("prefix").value, key: "" });
};

// ---- one key: its value, its editor and its earlier versions

// `chosen` is what the user sees. `edits` keeps unsaved texts while the user looks at other keys; "" is a new key.
let chosen, keyTurn = 0, isNew = false;
const edits = new Map();
const cut = bytes => shownValue(bytes.slice(0, VALUE_BYTES_MAX)) + (bytes.length > VALUE_BYTES_MAX ? ` … ${size(bytes.length)} in all` : "");
async function newest(key) {
  const { kvs = [], header } = await range({ key: base64(key) });
  return { kv: kvs[0], revision: Number(header.revision) };
}
async function openKey(note = "") {
  const turn = ++keyTurn, name = isNew ? "" : place.key;
  chosen = { name, key: name && place.api === "v3" ? typed(name) : undefined, seenAt: Infinity };
  $("history").replaceChildren();
  $("older").hidden = true;
  if (!name) return showKey(isNew ? "" : "Choose a key.");
  try {
    if (place.api === "v2") {
      const node = await nodeOfV2(name);
      if (turn !== keyTurn) return undefined;
      Object.assign(chosen, { value: utf8(node.value || "") });
      showKey("");
      $("key-facts").textContent = `Changed at index ${node.modifiedIndex}, created at index ${node.createdIndex}${node.ttl ? `, ${node.ttl} s left` : ""}. The page only reads v2 keys.`;
      return undefined;
    }
    const { key } = chosen, { kv, revision } = await newest(key);
    if (turn !== keyTurn) return undefined;
    Object.assign(chosen, { kv, value: kv && bytesOf(kv.value), seenAt: revision, isRead: true });
    if (edits.has(name) && edits.get(name).revision !== (kv?.mod_revision || "0")) return conflict(kv);
    showKey(note || (kv ? "" : "This key does not exist."));
    if (kv) await showHistory(turn, key, kv);
  } catch (error) {
    if (turn !== keyTurn || needsLogin) return undefined;
    if (!(error instanceof Refused)) chosen.seenAt = 0;
    showKey(reason(error), true);
  }
  return undefined;
}
function showKey(note, isRefusal = false) {
  const { name, kv, value } = chosen, edit = edits.get(name);
  const isEditing = edit && (name || isNew) && place.api === "v3";
  $("key-title").replaceChildren(isNew ? "New key" : "Key ", isNew ? "" : element("code", {}, name));
  say("key-note", note);
  $("key-note").className = isRefusal ? "refusal" : "soft";
  $("key-facts").textContent = kv ? `Revision ${kv.mod_revision}, version ${kv.version}, ${size(value.length)}${kv.lease ? `, lease ${hex(kv.lease)}` : ""}` : "";
  $("key-actions").hidden = !name || place.api !== "v3" || isEditing;
  $("edit").hidden = $("delete").hidden = !kv;
  // While the user edits, the stored value appears only if it is not the one that the user began with.
  $("value").hidden = !value || (isEditing && edit.revision === kv?.mod_revision && !edit.hasConflict);
  $("value").textContent = value ? cut(value) || "(empty)" : "";
  $("editor").hidden = !isEditing;
  if (!isEditing) return;
  $("editor-name-label").hidden = !isNew;
  $("editor-name").disabled = !isNew;
  if ($("editor-value").value !== edit.text) $("editor-value").value = edit.text;
  $("editor-hint").textContent = edit.isEscaped ? "This value has bytes that are no plain text. Each \\xNN stands for one byte." : kv?.lease ? "The key keeps its lease." : "";
}
async function showHistory(turn, key, { mod_revision, version }) {
  let note = "", revision = BigInt(mod_revision) - 1n, left = version - 1, read = 0;
  $("older").hidden = !left;
  try {
    for (let rows = 0; left > 0; left--) {
      if (rows++ === VERSIONS_MAX || read > HISTORY_BYTES_MAX) {
        note = "Older versions are not shown.";
        break;
      }
      const { kvs: [kv] = [] } = await range({ key: base64(key), revision: String(revision) });
      if (turn !== keyTurn) return;
      const value = bytesOf(kv.value);
      read += value.length;
      $("history").append(row([kv.mod_revision, "number"], bytesText(cut(value))));
      revision = BigInt(kv.mod_revision) - 1n;
    }
  } catch (error) {
    note = /compacted/.test(error.message) ? "Older versions were compacted." : reason(error);
  }
  if (turn === keyTurn) $("history-note").textContent = note;
}
// Shows a change of the chosen key soon after it happens, and the key itself if no member answered before.
async function followKey(revision) {
  if (!chosen?.key || revision <= chosen.seenAt || $("save").disabled) return;
  const mine = chosen, turn = keyTurn, answer = await newest(mine.key).catch(() => undefined);
  if (turn !== keyTurn || !answer) return;
  const { kv } = answer;
  mine.seenAt = revision;
  if (mine.isRead && kv?.mod_revision === mine.kv?.mod_revision) return;
  if (edits.has(mine.name)) conflict(kv);
  else openKey(kv || !mine.isRead ? "" : "This key was deleted.");
}
// Shows the stored value beside the user's text. Save waits for a moment, so that a click that was meant for the state before
// does not replace a value that the user has not seen.
function conflict(kv) {
  $("save").disabled = true;
  setTimeout(() => { $("save").disabled = false; }, READ_MS);
  const edit = edits.get(chosen.name);
  Object.assign(chosen, { kv, value: kv && bytesOf(kv.value) });
  Object.assign(edit, { revision: kv?.mod_revision || "0", hasConflict: true });
  $("history").replaceChildren();
  if (kv) showHistory(++keyTurn, chosen.key, kv);
  showKey(kv ? "Another client changed this key. Its value is below, followed by your text. Save replaces it." : "Another client deleted this key. Save creates it again, without a lease.", true);
}
// Changes a key only if nobody changed it since the given revision; "0" stands for a key that does not exist.
function change(key, revision, operation) {
  return askHome("/v3/kv/txn", {
    compare: [{ key: base64(key), target: "MOD", result: "EQUAL", mod_revision: revision }],
    success: [operation],
    failure: [{ request_range: { key: base64(key) } }],
  });
}
// Without an answer nobody knows whether the change happened, so it is not repeated.
function changeFailure(error) {
  if (isLoginRefusal(error)) askLogin();
  return error instanceof Refused ? reason(error) : "No answer. The change may have happened: look at the key before you repeat it.";
}
function beginEdit() {
  const { name, value, kv } = chosen, text = value ? shownValue(value) : "";
  const isEscaped = Boolean(value) && text !== decoded(value);
  edits.set(name, { text, begun: text, isEscaped, revision: kv?.mod_revision || "0" });
  showKey("");
}
$("edit").onclick = () => {
  beginEdit();
  $("editor-value").focus();
};
$("editor-value").oninput = () => { edits.get(chosen.name).text = $("editor-value").value; };
$("new-key").onclick = () => {
  isNew = true;
  openKey();
  if (!edits.has("")) beginEdit();
  $("editor-name").value ||= place.prefix;
  showPanel();
  $("editor-name").focus();
};
function endEdit() {
  edits.delete(chosen.name);
  $("editor-name").value = "";
  isNew = false;
}
$("cancel").onclick = async () => {
  const wasNew = isNew;
  endEdit();
  if (wasNew) await openKey();
  else showKey("");
  ($("key-actions").hidden ? $("new-key") : $("edit")).focus();
};
$("editor").onsubmit = async event => {
  event.preventDefault();
  const mine = chosen, edit = edits.get(mine.name), wasNew = isNew, key = wasNew ? typed($("editor-name").value) : mine.key;
  const value = edit.isEscaped ? typed(edit.text) : utf8(edit.text);
  const put = { key: base64(key), value: base64(value), ignore_lease: edit.revision !== "0" };
  $("save").disabled = true;
  const answer = await change(key, edit.revision, { request_put: put }).catch(error => ({ failure: changeFailure(error) }));
  $("save").disabled = false;
  if (chosen !== mine) return;
  if (answer.failure) {
    showKey(answer.failure, true);
  } else if (answer.succeeded) {
    endEdit();
    browse();
    if (wasNew && shown(key) !== place.key) go({ key: shown(key) });
    else openKey("Saved.");
    $("key-title").focus();
  } else if (wasNew) {
    showKey("This key exists already. Choose it in the list to edit it.", true);
  } else {
    conflict(answer.responses[0].response_range.kvs?.[0]);
  }
};
// The key and the revision that the user saw when the question appeared.
let doomed;
$("delete").onclick = () => {
  doomed = { name: chosen.name, key: chosen.key, revision: chosen.kv.mod_revision };
  $("confirm-name").textContent = chosen.name;
  $("confirm").showModal();
  $("confirm-no").focus();
};
$("confirm-no").onclick = () => $("confirm").close();
$("confirm-yes").onclick = async () => {
  $("confirm").close();
  const { name, key, revision } = doomed;
  const answer = await change(key, revision, { request_delete_range: { key: base64(key) } }).catch(error => ({ failure: changeFailure(error) }));
  if (needsLogin) return;
  browse();
  if (chosen?.name !== name) return;
  $("key-title").focus();
  if (answer.failure) showKey(answer.failure, true);
  else openKey(answer.succeeded ? "Deleted." : "Not deleted: another client changed this key. Look at its value first.");
};
window.onbeforeunload = event => { if ([...edits.values()].some(edit => edit.text !== edit.begun)) event.preventDefault(); };

// ---- watching

let watch;
function stopWatch(note = "Stopped.") {
  if (!watch) return;
  watch.connection?.abort();
  watch = undefined;
  say("watch-note", note);
  $("watch-stop").textContent = "Close";
}
function closeWatch() {
  stopWatch();
  $("watch").hidden = true;
  $("changes").replaceChildren();
  $("watch-name").textContent = "";
}
function takeChanges(mine, { header, events = [], canceled, cancel_reason, compact_revision }) {
  const time = clock(new Date());
  if (canceled) {
    if (!compact_revision) throw new Refused(cancel_reason || "The cluster ended this watch.");
    mine.next = compact_revision;
    $("changes").prepend(row(time, [compact_revision, "number"], "", "Earlier changes were compacted while the page was not connected."));
    return;
  }
  mine.next ||= String(BigInt(header.revision || 0) + 1n);
  if (!events.length) return;
  // Only what stays in the list becomes a row, however many changes arrive at once.
  $("changes").prepend(...events.slice(-CHANGES_MAX).reverse().map(({ type, kv }) => {
    const name = shown(bytesOf(kv.key)), isDeletion = type === "DELETE";
    return row(time, [kv.mod_revision, "number"], element("a", { className: "bytes", href: linkToKey(name) }, name),
      isDeletion ? element("span", { className: "refusal" }, "deleted") : bytesText(cut(bytesOf(kv.value))));
  }));
  while ($("changes").children.length > CHANGES_MAX) $("changes").lastChild.remove();
  mine.next = String(BigInt(events.at(-1).kv.mod_revision) + 1n);
}
// Reads one line of JSON for each message, until the connection ends.
async function readChanges(mine) {
  mine.base = bases()[0];
  mine.connection = new AbortController();
  const create_request = { key: base64(mine.key), range_end: base64(mine.end), start_revision: mine.next || "0" };
  await check(mine.base);
  const response = await post(mine.base, "/v3/watch", { create_request }, mine.connection.signal);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let text = "", isOpen = true; isOpen;) {
    const { value = "\n", done } = await reader.read();
    if (watch !== mine) return;
    isOpen = !done;
    const lines = (text + value).split("\n");
    text = lines.pop();
    for (const line of lines.filter(Boolean)) {
      const { result, error, message } = JSON.parse(line);
      if (!result) throw new Refused(error?.message || message || "The cluster refused this watch.");
      checkHeader(result.header);
      takeChanges(mine, result);
      if (result.canceled) return;
      say("watch-note", `Watching. The newest ${CHANGES_MAX} changes are kept.`);
    }
  }
}
async function startWatch(name, isPrefix) {
  closeWatch();
  const key = typed(name), isAll = !key.length, mine = watch = { key: isAll ? Uint8Array.of(0) : key, end: isPrefix ? prefixEnd(key) : new Uint8Array() };
  $("watch").hidden = false;
  $("watch-stop").textContent = "Stop";
  $("watch-title").replaceChildren(isPrefix && !isAll ? "Changes below " : "Changes of ", element("code", { id: "watch-name" }, isAll ? "all keys" : name));
  say("watch-note", "Connecting.");
  $("watch").scrollIntoView({ block: "nearest" });
  $("watch-stop").focus({ preventScroll: true });
  while (watch === mine) {
    try {
      await readChanges(mine);
    } catch (error) {
      if (watch !== mine) return;
      if (error instanceof Refused && !isLoginRefusal(error)) return stopWatch(reason(error));
      failing.add(mine.base);
    }
    if (watch !== mine) return;
    // The next connection continues after the last change that arrived.
    say("watch-note", "The connection ended. The page connects again.");
    await delay(RETRY_MS);
  }
}
$("watch-prefix").onclick = () => startWatch($("prefix").value, true);
$("watch-key").onclick = () => startWatch(chosen.name, false);
$("watch-stop").onclick = () => {
  if (watch) return stopWatch();
  closeWatch();
  return $("watch-prefix").focus();
};

$("pause").onclick = () => {
  isPaused = !isPaused;
  $("pause").textContent = isPaused ? "Resume" : "Pause";
  $("pause").setAttribute("aria-pressed", isPaused);
};
const tickIfSeen = () => { if (!isPaused && !document.hidden) tick(); };
window.onhashchange = () => {
  if (isNew) chosen = undefined;
  isNew = false;
  route();
};
document.onvisibilitychange = tickIfSeen;
setInterval(tickIfSeen, INTERVAL_MS);
route();
tick();
