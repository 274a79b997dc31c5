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
  guardAddress();
  const hadFocus = document.activeElement?.closest(".choice")?.id;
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
  if (hadFocus) {
    /** @type {HTMLElement} */ ($(hadFocus).querySelector("[aria-current]")).focus();
  }

  if (place.view !== "services") clearServices();
  if (needsLogin) showAge();
  else openView();
}

window.onhashchange = route;
