// This file refreshes the Clients page, and measures the storage that the keys under a prefix use.

const CLIENT_TABLES = ["heaviest", "limits", "connections", "notable"];

/** Each new refresh increases this number, so that replies to an earlier one are dropped. */
let clientsTurn = 0;
/** The choices of the ranking that is being read. The page does not ask for it a second time meanwhile. */
let clientsAsked = "";

/** Empties the page. All tables show the note. */
function clearClients(note = "") {
  clientsTurn++;
  clientsAsked = "";
  $("remedy").close();
  $("measured").value = "";

  for (const id of [...CLIENT_TABLES, "usage"]) fill(id, [], note);
  for (const id of ["heaviest-total", "connection-count", "clients-gaps", "remedy-result"]) say(id, "");
}

async function refreshClients() {
  if (!isRoot) return clearClients("Only a user with the root role can see the clients.");

  if ([...members.values()].every(seen => seen.failure) && isConnected) {
    return clearClients("The dashboard cannot ask each member. A load balancer must keep this browser on one member.");
  }

  const choices = [place.by, place.sort, place.last].join();
  if (choices === clientsAsked || ![...members.values()].some(seen => seen.status)) return undefined;
  clientsAsked = choices;
  const turn = ++clientsTurn;

  const request = { clients: CLIENT_ROWS_MAX, top: place.by.toUpperCase(), window: place.last.toUpperCase(), notable: true, limits: true };
  const { replies, missing } = await askAll("/v3/quorate/activity", request);
  // Rows with equal figures must keep their places, whichever member answered first.
  replies.sort((one, other) => byText(one.member_name ?? "", other.member_name ?? ""));
  missing.sort();
  if (turn !== clientsTurn) return undefined;
  clientsAsked = "";

  for (const show of [showHeaviest, showLimits, showConnections, showNotable]) show(replies);
  if (!$("usage").textContent) fill("usage", [], "A measurement scans every key under the prefix, so it runs only when you click Measure.");
  return say("clients-gaps", missing.join("\n"));
}

/**
 * @param {PrefixUsage} entry
 * @param {boolean} isDirectory
 * @param {string} otherwise This is the text for an entry that is not a directory.
 */
function usageRow({ prefix, keys, bytes, old_versions, old_bytes }, isDirectory, otherwise) {
  const link = element("a", { className: "bytes", href: "#clients" }, shown(bytesOf(prefix)));
  link.onclick = event => {
    event.preventDefault();
    $("measured").value = shown(bytesOf(prefix));
    $("measure").requestSubmit();
  };

  const figures = [count(keys), size(Number(bytes)), count(old_versions), size(Number(old_bytes))].map(figureCell);
  return row(isDirectory ? link : otherwise, ...figures, remedyCell(isDirectory ? [{ scope: "PREFIX", name: prefix }] : []));
}

$("measure").onsubmit = async event => {
  event.preventDefault();
  const text = $("measured").value;
  fill("usage", [], "Measuring…");

  try {
    const { entries = [], total } = await call("/v3/quorate/usage", { prefix: base64(typed(text)) });
    if (needsLogin || text !== $("measured").value) return;

    const rows = entries.slice(0, CLIENT_ROWS_MAX).map(entry => usageRow(entry, entry.prefix !== total.prefix, "keys directly under the prefix"));
    fill("usage", [...rows, usageRow(total, false, `total at ${clock(new Date())}`)], "");
  } catch (error) {
    if (!needsLogin) fill("usage", [], reason(error));
  }
};
