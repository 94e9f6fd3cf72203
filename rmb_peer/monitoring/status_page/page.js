// Renders the view that the server sends. Strings are inserted as text, never as markup: they may be untrusted.
"use strict";

const byId = (id) => document.getElementById(id);
const drawn = new Map();

// Control characters, such as bidirectional overrides, are shown as their codes.
const visible = (text) =>
  String(text).replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);

function make(name, properties = {}, ...children) {
  const node = document.createElement(name);
  for (const [key, value] of Object.entries(properties)) {
    if (key === "className") node.className = value;
    else node.setAttribute(key, value);
  }
  node.append(...children.map((child) => (child instanceof Node ? child : visible(child))));
  return node;
}

// Ids and times, which are not broken across lines: a uid, a stream id, a date, a duration, a twin.
const WHOLE = /\b([0-9a-f]{8}-[0-9a-f-]{27}|\d{13}-\d{1,6}|\d{4}-\d\d-\d\d(?:[ T][\d:.]{5,12}Z?)?|\d{1,6}(?:\.\d)? (?:ms|s|min|h|d)(?: ago)?|twin \d{1,10})\b/;
const whole = (text) => make("span", { className: "whole" }, text);
const unbroken = (text) => text.split(WHOLE).map((part, index) => (index % 2 ? whole(part) : part));
const SHORT_CHARS_MAX = 20; // such a cell stays on one line

// Unchanged elements are not replaced, so that text selection and keyboard focus survive.
function draw(id, value, nodes) {
  const text = JSON.stringify(value);
  if (drawn.get(id) === text) return;
  drawn.set(id, text);
  const focused = document.activeElement.id;
  byId(id).replaceChildren(...nodes(value));
  if (focused) byId(focused)?.focus({ preventScroll: true });
}

const amount = (value) =>
  value === null ? "–" : value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });

function svg(name, properties) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(properties)) node.setAttribute(key, value);
  return node;
}

function chart({ title, unit, values, step_s: step }) {
  const known = values.filter((value) => value !== null);
  const most = Math.max(...known, 0);
  const last = values.length ? values[values.length - 1] : null;
  const slots = Math.min(Math.max(values.length - 1, 30), 3600 / step); // a short history fills the chart too
  const minutes = Math.round((slots * step) / 60);
  const at = (index) => slots - (values.length - 1) + index;
  const drawing = svg("svg", {
    viewBox: `0 0 ${slots} 100`, preserveAspectRatio: "none", role: "img",
    "aria-label": `${title}: now ${amount(last)}${unit}, at most ${amount(most)}${unit} in the last ${minutes} minutes`,
  });
  let line = "", area = "", begun = null;
  const end = (index) => { if (begun !== null) area += `L${at(index)} 100L${begun} 100Z`; begun = null; };
  values.forEach((value, index) => {
    if (value === null) return end(index - 1);
    const point = `${at(index)} ${98 - (most ? value / most : 0) * 94}`;
    line += (begun === null ? `M${point}h0` : "L" + point); // an isolated value is drawn as a dot
    area += (begun === null ? "M" : "L") + point;
    if (begun === null) begun = at(index);
  });
  end(values.length - 1);
  drawing.append(svg("path", { d: area, class: "area" }), svg("path", { d: line }));
  return make("figure", {},
    make("figcaption", {}, make("span", {}, title), make("b", {}, amount(last) + unit)),
    drawing,
    make("small", {}, make("span", {}, minutes === 60 ? "an hour ago" : `${minutes} min ago`), make("span", {}, `most ${amount(most)}${unit}`)));
}

async function retry(name) {
  let note = make("p", { className: "state good" }, `${name} is tried at once.`);
  try {
    const answer = await fetch(`page/retry?name=${encodeURIComponent(name)}`,
      { method: "POST", headers: { "RMB-Page": "1" } });
    if (!answer.ok) throw new Error(await answer.text());
  } catch (error) {
    note = make("p", { className: "state bad" }, `${name} is not tried: ${error.message}`);
  }
  byId("done").replaceChildren(note);
  setTimeout(() => note.remove(), 15000);
}

function retryButton(name) {
  const button = make("button", { id: `retry-${name}`, "aria-label": `Retry now: ${visible(name)}` }, "Retry now");
  button.addEventListener("click", () => retry(name));
  return button;
}

async function copy(code) {
  let note = make("p", { className: "state good" }, "The command is copied.");
  try {
    await navigator.clipboard.writeText(code.textContent);
  } catch { // a page from another host over plain HTTP has no clipboard API
    getSelection().selectAllChildren(code);
    if (!document.execCommand("copy")) note = make("p", { className: "state wait" }, "The command is selected: copy it with the keyboard.");
  }
  byId("done").replaceChildren(note);
  setTimeout(() => note.remove(), 3000);
}

function quoted(text, id) {
  const code = make("code", {}, text);
  if (!/^(rmb-peer|rmb-relay|redis-cli) /.test(text)) return code;
  const button = make("button", { id, "aria-label": `Copy: ${visible(text)}` }, "Copy");
  button.addEventListener("click", () => copy(code));
  return make("span", { className: "command" }, code, button);
}

// Only the remedy is searched for commands. The cause may quote another site.
function card({ level, code, cause, remedy }, number) {
  const parts = remedy.replace(/^[a-z]+ /, (word) => word[0].toUpperCase() + word.slice(1))
    .replace(/(`rmb-[^`]*`)[,.]/g, "$1") // after a command's box, a comma or full stop could begin a line
    .split(/`([^`]*)`/);
  return make("li", { className: level },
    make("p", {}, make("b", {}, level === "wake" ? "Act now" : "Can wait"), " ", ...unbroken(cause), " ", make("small", {}, code)),
    make("p", { className: "remedy" }, ...parts.map((part, index) => (index % 2 ? quoted(part, `copy-${number}-${index}`) : part))));
}

function problems([cards, lines]) {
  const notes = lines.filter((line) => !cards.some((one) => one.line === line));
  return [...cards.map(card), ...notes.map((line) => make("li", {}, ...unbroken(line)))];
}

function timelineLink(parts, uid, id) {
  const link = make("a", { id, href: `#${new URLSearchParams({ message: uid })}` }, ...parts);
  link.addEventListener("click", () => { if (link.hash === location.hash) followLink(); }); // no hashchange follows
  return link;
}

function table({ title, heads, rows, empty, note }) {
  const section = make("section", { className: "table" }, make("h2", {}, title));
  if (note) section.append(make("p", { className: "note" }, note));
  if (!rows.length) {
    section.append(make("p", { className: "note" }, empty));
    return section;
  }
  const cell = ({ text, tone, retry: name, find: uid }, index) => {
    const parts = unbroken(text);
    return make("td", { className: tone, "data-head": heads[index] },
      make("span", { dir: "auto", className: text.length <= SHORT_CHARS_MAX ? "whole" : "" },
        ...(uid ? [timelineLink(parts, uid, `${title}-${uid}`)] : parts), ...(name ? [retryButton(name)] : [])));
  };
  section.append(make("div", { className: "wide" }, make("table", {},
    make("thead", {}, make("tr", {}, ...heads.map((head) => make("th", { scope: "col" }, head)))),
    make("tbody", {}, ...rows.map((row) => make("tr", {}, ...row.map(cell)))))));
  return section;
}

const SITES_FIRST = 8; // rows that are shown until "Show more", unless more of them have problems
let sites = null, isExpanded = false, asked = 0;

function choices(id, any, values) {
  const chosen = byId(id).value;
  const all = chosen && !values.includes(chosen) ? [...values, chosen] : values;
  draw(id, all, () => [make("option", { value: "" }, any), ...all.map((value) => make("option", { value }, value))]);
  if (byId(id).value !== chosen) byId(id).value = chosen;
}

// The relay applies the filter, because the page has only the first rows.
async function listSites() {
  const wanted = new URLSearchParams(new FormData(byId("filter")));
  const isFiltered = [...wanted.values()].some(Boolean);
  const number = ++asked;
  let found = sites.table;
  try {
    if (isFiltered) {
      const answer = await fetch(`page/sites?${wanted}`);
      if (!answer.ok) throw new Error(await answer.text());
      found = await answer.json();
    }
  } catch (error) {
    found = { ...found, rows: [], note: "", empty: `The filter failed: ${error.message}` };
  }
  if (number !== asked) return; // a later filter has overtaken it
  const troubled = found.rows.filter((row) => ["bad", "wait"].includes(row[1].tone)).length;
  const rows = isExpanded || isFiltered ? found.rows : found.rows.slice(0, Math.max(troubled, SITES_FIRST));
  byId("more").hidden = rows.length === found.rows.length;
  byId("extent").textContent = visible(found.note);
  draw("listed", { ...found, rows, note: "" }, (shown) => [table(shown)]);
}

byId("filter").addEventListener("input", listSites);
byId("filter").addEventListener("submit", (event) => event.preventDefault());
byId("more").addEventListener("click", () => { isExpanded = true; listSites(); });

function tell(tone, text, detail = "") {
  byId("state").className = `state ${tone}`;
  // Only a change is drawn, since a screen reader would announce it again.
  draw("state", [text, detail], () => [visible(text), ...(detail ? [make("small", { "aria-live": "off" }, detail)] : [])]);
}

function show(view) {
  document.title = `${["bad", "wait"].includes(view.tone) ? "! " : ""}${visible(view.title)}`;
  byId("title").textContent = visible(view.title);
  byId("about").textContent = visible(view.about);
  tell(view.tone, view.state, view.detail);
  sites = view.sites;
  byId("sites").hidden = !sites;
  if (sites) {
    choices("group", "Any group", sites.groups);
    choices("condition", "Any state", sites.states);
    listSites();
  }
  draw("charts", view.charts, (charts) => charts.map(chart));
  // A button or link that is replaced while it is pressed loses its click.
  if (!document.querySelector("#problems :active")) draw("problems", [view.cards, view.problems], problems);
  if (!document.querySelector("td button:active, td a:active")) draw("tables", view.tables, (tables) => tables.map(table));
  const appears = byId("search").hidden && view.can_search;
  byId("search").hidden = !view.can_search;
  if (appears) followLink();
}

const toneOf = (verdict) => ({ answered: "good", delivered: "good", failed: "bad" })[verdict] || "wait";

function message({ uid, verdict, summary, steps }) {
  const began = steps.length ? steps[0].at_s : 0;
  const step = ({ at_s: at, text, details, tone }) => {
    const more = Object.entries(details).filter(([key, value]) => value !== null && key !== "key_hash");
    const item = make("li", { className: tone },
      make("time", { datetime: new Date(at * 1000).toISOString() },
        `${new Date(at * 1000).toLocaleTimeString()}  +${(at - began).toFixed(3)} s`),
      make("br"), make("b", {}, text));
    if (more.length) item.append(make("small", {}, more.map(([key, value]) => `${key}: ${value}`).join(", ")));
    return item;
  };
  return make("article", { className: "message" }, make("h3", {}, uid),
    make("p", { className: "note" }, `${verdict}: ${summary}`),
    make("ol", { className: "steps" }, ...steps.map(step)));
}

// One order is shown with its steps, and several as a list of links.
function result({ headline, orders, notes }) {
  const [only] = orders.length === 1 ? orders : [];
  const link = ({ sentence, uid }) => make("li", {}, timelineLink([sentence], uid, `found-${uid}`));
  return [
    make("p", { className: `state ${toneOf(only?.verdict)}` }, headline),
    ...(orders.length > 1 ? [make("ul", {}, ...orders.map(link))] : []),
    make("p", { className: "note" }, notes.join(" ")),
    ...(only ? only.messages.map(message) : []),
  ];
}

async function find(name) {
  const found = byId("found");
  found.replaceChildren(make("p", { className: "note" }, "Looking …"));
  try {
    const answer = await fetch(`page/where?name=${encodeURIComponent(name)}`);
    if (!answer.ok) throw new Error(await answer.text());
    found.replaceChildren(...result(await answer.json()));
  } catch (error) {
    found.replaceChildren(make("p", { className: "state bad" }, `The search failed: ${error.message}`));
  }
}

// An address that ends in #message=UID shows that message's timeline.
function followLink() {
  const uid = new URLSearchParams(location.hash.slice(1)).get("message");
  if (!uid || byId("search").hidden) return;
  byId("name").value = uid;
  byId("found").focus({ preventScroll: true });
  byId("search").scrollIntoView();
  find(uid);
}

window.addEventListener("hashchange", followLink);

byId("ask").addEventListener("submit", (event) => {
  event.preventDefault();
  const name = byId("name").value.trim();
  if (name) find(name);
});

document.addEventListener("keydown", (event) => {
  if (byId("search").hidden) return;
  if (event.key === "/" && !event.ctrlKey && !event.metaKey && document.activeElement !== byId("name")) {
    event.preventDefault();
    byId("name").focus();
  }
});

const events = new EventSource("page/events");
events.onmessage = (event) => show(JSON.parse(event.data));
events.onerror = () => {
  tell("bad", "The program does not answer. What is below may be old; the page tries again by itself.");
  if (events.readyState === EventSource.CLOSED) setTimeout(() => location.reload(), 5000); // rejected rather than disconnected
};
