// Keeps pages fresh, follows a tail and goes on with a search. Every page works without this script.
// It builds no markup: it asks the server for a page, and moves elements of that page into this one.
"use strict";

const REFRESH_MS = 2000;
const TAIL_MS = 1000;
// A search pauses when it has found this many more rows.
const SEARCH_ROWS = 50;

const byId = (id) => document.getElementById(id);
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
// A page belongs to the session that opened it. Once the browser has another session or none, the page loads nothing more.
let hasSessionEnded = false;

// Return the page at an address. After a failure, say so above the content and return null.
async function load(address, signal) {
  if (hasSessionEnded) return null;
  let problem;
  try {
    const response = await fetch(address, { signal });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    // A proxy's error page names no session.
    if ((page.body.dataset.session ?? document.body.dataset.session) !== document.body.dataset.session) {
      hasSessionEnded = true;
      return warn("This page is no longer updated, because the login that opened it has ended. Reload it to log in again.");
    }
    // A live part with an error status is still up to date, as on the page of a broker that is down.
    if ((response.ok || page.getElementById("live")) && !response.redirected) {
      byId("stale").hidden = true;
      return page;
    }
    problem = page.querySelector(".message")?.textContent ?? "Reload it to log in again.";
  } catch {
    if (signal?.aborted) return null;
    problem = "The console is not responding.";
  }
  return warn(`This page is not up to date. ${problem}`);
}

function warn(words) {
  byId("stale").textContent = words;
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

// Return the elements that can replace a focused one after a refresh. A link is known by its address, because rows move.
function alike(parent, focused) {
  const href = focused.getAttribute("href");
  const all = [...parent.querySelectorAll("a[href], button, summary, [tabindex]")];
  return all.filter((each) => each.tagName === focused.tagName && each.getAttribute("href") === href);
}

async function refresh() {
  const fresh = (await load(location.href))?.getElementById("live");
  const live = byId("live");
  if (!fresh || !getSelection().isCollapsed || live.matches(":active")) return;
  const focused = document.activeElement;
  const position = alike(live, focused).indexOf(focused);
  const opened = [...live.querySelectorAll("details[open]")].map((each) => each.textContent);
  for (const each of fresh.querySelectorAll("details")) each.open = opened.includes(each.textContent);
  const scrolled = [...live.querySelectorAll(".scroll")].map((each) => each.scrollLeft);
  live.replaceWith(fresh);
  fresh.querySelectorAll(".scroll").forEach((each, index) => (each.scrollLeft = scrolled[index] ?? 0));
  offerCopying();
  alike(fresh, focused)[position]?.focus({ preventScroll: true });
}

// Say what the latest step of a tail or a search has left out. If the topic was recreated, drop the earlier topic's rows.
function showNotes(page) {
  const [notes, recreated] = ["notes", "recreated"].map((id) => page.getElementById(id));
  if (notes.textContent !== byId("notes").textContent) byId("notes").replaceWith(notes);
  if (recreated.hidden) return;
  byId("recreated").replaceWith(recreated);
  byId("records").replaceChildren();
}

async function follow() {
  const page = await load(byId("tail").dataset.next);
  if (!page) return;
  showNotes(page);
  const list = byId("records");
  list.prepend(...page.getElementById("records").children);
  for (const row of [...list.children].slice(Number(byId("tail").dataset.rowsMax))) {
    if (!row.querySelector("details[open]")) row.remove();
  }
  byId("tail").dataset.next = page.getElementById("tail").dataset.next;
  offerCopying();
  byId("none").hidden = list.children.length > 0;
  await settle(list);
}

// Replace the badge "not stable" in the rows of a tail whose transactions have ended.
async function settle(list) {
  const rows = [...list.querySelectorAll("li.unstable")].slice(-Number(byId("tail").dataset.rowsMax));
  if (!rows.length) return;
  const place = (row) => [".partition", ".offset"].map((each) => row.querySelector(each).textContent).join(":");
  const query = new URLSearchParams({ at: rows.map(place).join(" ") });
  const name = new URLSearchParams(location.search).get("name");
  if (name !== null) query.set("name", name);
  const page = await load(`${location.pathname}/outcomes?${query}`);
  for (const row of rows) {
    const outcome = page?.getElementById(`at-${place(row)}`);
    if (!outcome) continue;
    row.className = outcome.className;
    row.querySelector("[data-unstable]").replaceWith(...outcome.cloneNode(true).children);
  }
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
