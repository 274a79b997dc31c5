// This file shows the view that the URL fragment names.

/**
 * Shows a group of links, each of which sets one field of the place.
 * @param {string} id
 * @param {"api" | "range" | "by" | "sort" | "last"} name
 * @param {Record<string, string>} texts This table maps each value to the text of its link.
 */
function choice(id, name, texts) {
  const links = Object.entries(texts).map(([value, text]) => {
    const change = { [name]: value, ...(name === "api" ? { prefix: "", key: "" } : {}) };
    return element("a", { href: linkTo(change), ...current(place[name] === value) }, text);
  });
  $(id).replaceChildren(...links);
}

function route() {
  const before = place;
  const hadFocus = document.activeElement?.closest("nav, tbody")?.id;
  place = placeOf(location.hash);

  for (const [view, id] of Object.entries(VIEWS)) {
    $(id).hidden = needsLogin || view !== place.view;
    const link = $(`to-${view}`);
    link.href = linkTo({ view });
    if (view === place.view) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  $("views").hidden = $("pause").hidden = needsLogin;

  drawCharts();
  choice("ranges", "range", RANGES);
  choice("apis", "api", { v3: "v3", v2: "v2" });
  choice("bys", "by", BYS);
  choice("sorts", "sort", SORTS);
  choice("lasts", "last", LASTS);
  if (hadFocus && $(hadFocus).matches(".choice")) {
    /** @type {HTMLElement} */ ($(hadFocus).querySelector("[aria-current]")).focus();
  }

  if (needsLogin) return;
  if (place.view === "leases") openLeases();
  if (place.view === "users") openAccess();
  if (place.view === "backup") refreshBackup();
  if (place.view === "clients") refreshClients();
  if (place.view === "services") openServices();
  else clearServices();
  if (place.view !== "keys") return;

  const isElsewhere = place.api !== before.api || place.prefix !== before.prefix || place.find !== before.find;
  if (isElsewhere || !listing) browse(hadFocus === "keys" || hadFocus === "crumbs");
  else markChosen();
  if (place.api !== before.api || place.key !== before.key || !chosen) {
    openKey();
    if (place.key) showPanel();
  }
}

window.onhashchange = () => {
  if (isNew) chosen = undefined;
  isNew = false;
  route();
};
