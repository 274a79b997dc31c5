// This file shows and refreshes the "Services and locks" page. The page is read-only.

/** The next refresh waits this long for each request of the last scan, so that large stores are read less often. */
const REST_PER_REQUEST_MS = 400;
const SERVICE_TABLES = ["instances", "claims"];

/** Each new prefix or user increases this number, so that replies for an earlier one are dropped. */
let scanTurn = 0;
/** The next scan may begin at this time. It is infinite while a scan is in progress. */
let nextScanAt = 0;
/** Members count and log refusals, so the page does not repeat a refused read of the failing checks by itself. */
let isFailingDenied = false;

/**
 * Says which keys the scan left out.
 * @param {Scan} scan
 */
function showGaps({ keys, skipped, large, isCut }) {
  /** @type {Content[][]} */
  const lines = [];
  if (isCut) {
    const last = keys.at(-1);
    lines.push([
      `The lists are incomplete. The dashboard read ${counted(keys.length, "key")}`,
      ...(last ? [", up to ", keyLink(last.key)] : []),
      ". Enter a longer prefix to see other keys.",
    ]);
  }
  if (skipped.length) {
    const links = skipped.flatMap(directory => [" ", directoryLink(directory, directory)]);
    lines.push(["The dashboard skipped the remaining keys under these large prefixes. Select one to scan it:", ...links]);
  }
  if (large.length) {
    const links = large.flatMap(key => [" ", keyLink(key)]);
    lines.push([`The dashboard did not read ${counted(large.length, "large value")}:`, ...links]);
  }

  const parts = lines.flatMap((line, at) => (at ? ["\n", ...line] : line));
  renew($("scan-gaps"), [...element("p", {}, ...parts).childNodes]);
  $("scan-gaps").hidden = !parts.length;
}

/**
 * @param {Scan} scan
 * @param {Stored[]} reports These are the reports of failing checks.
 */
function showScan(scan, reports) {
  const isPartial = scan.gaps.length > 0 || scan.large.length > 0;
  const where = isPartial ? " among the keys that the dashboard read" : scan.prefix ? " with this prefix" : "";

  const services = servicesOf(scan, reports);
  const instances = groupedRows(
    services,
    service => service.instances.length || 1,
    (service, most) => serviceRows(scan, service, most),
  );
  fill("instances", instances.rows, `no services${where}`);
  say("service-count", count(services.length) + cutNote(services.length, instances.listed));

  const queues = queuesOf(scan);
  const claims = groupedRows(
    queues,
    queue => queue.claims.length,
    (queue, most) => queueRows(scan, queue, most),
  );
  fill("claims", claims.rows, `no locks or elections${where}`);
  say("queue-count", count(queues.length) + cutNote(queues.length, claims.listed));

  say("scan-revision", scan.revision ? `Revision ${count(scan.revision)}` : "");
  showGaps(scan);
}

/**
 * Shows the instances below the prefix that fail their checks, and returns their reports. A user may lack the
 * permission to read these reports, and still be allowed to read the services.
 * @param {() => boolean} isDropped
 */
async function refreshFailing(isDropped) {
  if (isFailingDenied) return [];

  try {
    const { keys, isCut } = await scanKeys(typed(FAILING_PREFIX + place.under), () => true, isDropped);
    if (isDropped()) return [];
    fill("failing", keys.slice(0, ROWS_MAX).map(failingRow), "");
    say("failing-count", `${isCut ? "at least " : ""}${count(keys.length)}${cutNote(keys.length, ROWS_MAX)}`);
    $("failing-section").hidden = !keys.length;
    return keys;
  } catch (error) {
    if (isDropped()) return [];
    isFailingDenied = isDenied(error);
    fill("failing", [], `The dashboard cannot read ${FAILING_PREFIX}${place.under}. ${reason(error)}`);
    say("failing-count", "unknown");
    $("failing-section").hidden = false;
    return [];
  }
}

/** Empties the page, and drops the scan in progress. Both tables show the note. */
function clearServices(note = "") {
  scanTurn++;
  nextScanAt = 0;
  isFailingDenied = false;
  timesLeft.clear();

  $("failing-section").hidden = true;
  fill("failing", [], "");
  for (const id of SERVICE_TABLES) fill(id, [], note);
  for (const id of ["service-count", "queue-count", "scan-revision", "scan-gaps"]) say(id, "");
}

/** Reads the keys again if a scan is due, and then the times of their leases. */
async function refreshServices() {
  if (performance.now() >= nextScanAt) {
    const turn = scanTurn;
    const began = performance.now();
    nextScanAt = Infinity;

    try {
      const scan = await scanKeys(
        typed(place.under),
        stored => isClaim(stored) || addressOf(stored) !== undefined,
        () => turn !== scanTurn,
      );
      const reports = await refreshFailing(() => turn !== scanTurn);
      if (turn !== scanTurn) return;
      nextScanAt = began + scan.requests * REST_PER_REQUEST_MS;
      showScan(scan, reports);
    } catch (error) {
      // The last result goes too, because its holders may have changed.
      if (turn === scanTurn) clearServices(listingFailure(error));
      return;
    }
  }

  for (const id of SERVICE_TABLES) showTimes(id);
}

/** Shows the page for the prefix of the current place. */
function openServices() {
  $("under").value = place.under;
  clearServices("Reading keys…");
}

$("scan").onsubmit = event => {
  event.preventDefault();
  if ($("under").value !== place.under) return go({ under: $("under").value });
  openServices();
  return refreshServices();
};

for (const id of SERVICE_TABLES) {
  for (const scroller of [document, $(id).closest(".scroll")])
    scroller?.addEventListener("scrollend", () => showTimes(id));
}
