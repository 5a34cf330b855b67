// Keeps pages fresh, follows a tail and goes on with a search. Every page works without this script.
// It builds no markup: it asks the server for a page, and moves elements of that page into this one.
"use strict";

const REFRESH_MS = 2000;
const TAIL_MS = 1000;
// A tail drops its oldest rows beyond this number. A search pauses when it has found so many more.
const TAIL_ROWS_MAX = 200;
const SEARCH_ROWS = 50;

const byId = (id) => document.getElementById(id);
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// Return the page at an address. After a failure, say so above the content and return null.
async function load(address, signal) {
  let problem;
  try {
    const response = await fetch(address, { signal });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (response.ok && !response.redirected) {
      byId("stale").hidden = true;
      return page;
    }
    problem = page.querySelector(".message")?.textContent ?? "Reload it to log in again.";
  } catch {
    if (signal?.aborted) return null;
    problem = "The console is not responding.";
  }
  byId("stale").textContent = `This page is not up to date. ${problem}`;
  byId("stale").hidden = false;
  return null;
}

// Run a step again and again while the tab is visible. After a slow step wait longer, to spare a large cluster.
async function repeat(step, intervalMs) {
  for (let tookMs = 0; ; ) {
    await pause(Math.max(intervalMs, Math.min(5 * tookMs, 10 * intervalMs)));
    if (document.hidden) continue;
    const began = performance.now();
    await step();
    tookMs = performance.now() - began;
  }
}

const focusable = (element) => [...element.querySelectorAll("a[href], button, [tabindex]")];

async function refresh() {
  const fresh = (await load(location.href))?.getElementById("live");
  const live = byId("live");
  if (!fresh || !getSelection().isCollapsed || live.matches(":active")) return;
  const focused = focusable(live).indexOf(document.activeElement);
  const scrolled = [...live.querySelectorAll(".scroll")].map((each) => each.scrollLeft);
  live.replaceWith(fresh);
  fresh.querySelectorAll(".scroll").forEach((each, index) => (each.scrollLeft = scrolled[index] ?? 0));
  offerCopying();
  focusable(fresh)[focused]?.focus({ preventScroll: true });
}

// Say which partitions the latest step of a tail or a search has left out, and how many records it could not judge.
function showNotes(page) {
  for (const id of ["silent", "notes"]) {
    const fresh = page.getElementById(id);
    if (fresh.textContent !== byId(id).textContent) byId(id).replaceWith(fresh);
  }
}

async function follow() {
  const page = await load(byId("tail").dataset.next);
  if (!page) return;
  showNotes(page);
  const list = byId("records");
  list.prepend(...page.getElementById("records").children);
  for (const row of [...list.children].slice(TAIL_ROWS_MAX)) {
    if (!row.querySelector("details[open]")) row.remove();
  }
  byId("tail").dataset.next = page.getElementById("tail").dataset.next;
  offerCopying();
  byId("none").hidden = list.children.length > 0;
}

async function search(enough) {
  const [list, more, stop] = ["records", "more", "stop"].map(byId);
  const stopping = new AbortController();
  stop.onclick = () => stopping.abort();
  const swap = (shown, hidden) => {
    const hadFocus = document.activeElement === hidden;
    [shown.hidden, hidden.hidden] = [false, true];
    if (hadFocus) shown.focus();
  };
  swap(stop, more);
  while (more.isConnected && list.children.length < enough) {
    const page = await load(more.href, stopping.signal);
    if (!page) break;
    showNotes(page);
    list.append(...page.getElementById("records").children);
    offerCopying();
    byId("progress").replaceChildren(...page.getElementById("progress").childNodes);
    if (!list.children.length) byId("none").replaceWith(page.getElementById("none"));
    const next = page.getElementById("more");
    if (next) more.setAttribute("href", next.getAttribute("href"));
    else more.remove();
  }
  swap(more, stop);
}

function offerCopying() {
  if (!navigator.clipboard) return;
  for (const button of document.querySelectorAll("[data-copy]")) {
    button.hidden = false;
    button.onclick = async () => {
      await navigator.clipboard.writeText(button.previousElementSibling.textContent);
      button.textContent = "Copied";
    };
  }
}

offerCopying();
for (const control of document.querySelectorAll("[data-submit]")) {
  // With the keyboard, each arrow key changes a list: Enter on the form's button sends it then.
  control.addEventListener("keydown", () => (control.dataset.keyboard = "yes"));
  control.addEventListener("pointerdown", () => delete control.dataset.keyboard);
  control.addEventListener("change", () => control.dataset.keyboard || control.form.requestSubmit());
}
document.querySelector("select[name=by]")?.addEventListener("change", ({ target }) => {
  target.form.q.placeholder = target.selectedOptions[0].dataset.example;
});
document.addEventListener("keydown", (event) => {
  const field = document.querySelector("input[type=search]");
  if (event.key === "/" && field && !event.target.matches("input, textarea, select")) {
    event.preventDefault();
    field.focus();
  }
});
if (byId("live")) repeat(refresh, REFRESH_MS);
if (byId("tail")) repeat(follow, TAIL_MS);
if (byId("more")) {
  byId("more").addEventListener("click", (event) => {
    event.preventDefault();
    search(byId("records").children.length + SEARCH_ROWS);
  });
  search(SEARCH_ROWS);
}
