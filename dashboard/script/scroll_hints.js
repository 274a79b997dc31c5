// This file tells the user when a box hides some of its content, because phones and many desktops show no scroll bar.
//
// The hint is a button below the box. Clicking it expands the box to the height of its content.

/**
 * Returns the text of a box's hint, or "" if the box is scrolled to its end.
 * @param {Element} box
 */
function hiddenText(box) {
  if (box.scrollTop + box.clientHeight >= box.scrollHeight - 2) return "";
  if (!box.matches(".scroll")) return "Show the rest";

  const { bottom } = box.getBoundingClientRect();
  const rows = [...box.querySelectorAll("tbody tr")].filter(row => row.getBoundingClientRect().bottom > bottom + 1);
  return `Show ${counted(rows.length, "more row")}`;
}

for (const box of document.querySelectorAll(".scroll, #value")) {
  const hint = element("button", { className: "rest", type: "button" });
  hint.onclick = () => box.classList.add("grown");
  box.after(hint);

  const update = () => {
    const text = hiddenText(box);
    // At the end of the box the hint keeps its space, so that the page does not jump.
    hint.hidden = box.scrollHeight <= box.clientHeight + 2;
    hint.disabled = !text;
    if (text && hint.textContent !== text) hint.textContent = text;
  };
  box.addEventListener("scroll", update);
  const observer = new ResizeObserver(() => requestAnimationFrame(update));
  for (const part of [box, ...box.children]) observer.observe(part);
}
