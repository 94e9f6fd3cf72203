// Renders the view that the server sends. Strings are inserted as text, never as markup: they may be untrusted.
"use strict";

const byId = (id) => document.getElementById(id);

// Control characters, such as bidirectional overrides, are shown as their codes. Line breaks and joined emoji stay.
const CONTROL = /(\r?\n|\p{Extended_Pictographic}[\ufe0f\p{Emoji_Modifier}]?\u200d(?=\p{Extended_Pictographic}))|[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
const visible = (text) => String(text).replace(CONTROL, (c, kept) => kept ?? `\\u{${c.codePointAt(0).toString(16)}}`);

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

// Only the nodes that differ are replaced, so that selected text stays, and a screen reader repeats nothing.
function update(parent, wanted) {
  const nodes = [...wanted.childNodes];
  nodes.forEach((node, index) => {
    const old = parent.childNodes[index];
    if (!old) parent.append(node);
    else if (old.cloneNode().isEqualNode(node.cloneNode())) update(old, node);
    else old.replaceWith(node);
  });
  while (parent.childNodes.length > nodes.length) parent.lastChild.remove();
}

function draw(id, nodes) {
  const focused = document.activeElement.id;
  update(byId(id), make("div", {}, ...nodes));
  if (focused) byId(focused)?.focus({ preventScroll: true });
}

const SILENT_MS_MAX = 15000; // the program sends an event every 2 s
const REQUEST_MS_MAX = 45000;
const requests = new Set();
const abort = (request) => request.abort(new Error("the program does not answer"));

// Returns the JSON of a response, if it has any.
async function ask(path, options = {}) {
  const request = new AbortController();
  const timer = setTimeout(abort, REQUEST_MS_MAX, request);
  requests.add(request);
  try {
    const answer = await fetch(path, { ...options, signal: request.signal });
    if (answer.status === 401) logOut();
    if (!answer.ok) throw new Error(await answer.text());
    return answer.headers.get("Content-Type") === "application/json" ? await answer.json() : null;
  } finally {
    clearTimeout(timer);
    requests.delete(request);
  }
}

const REST = 20, REST_MS_MAX = 60000; // a query is repeated after this many times its duration

// A query whose result follows the program, unless it takes longer than `repeatedMsMax`.
function liveQuery(id, render, repeatedMsMax) {
  let path = null, asked = 0, due = Infinity;
  async function run() {
    const number = ++asked, began = performance.now();
    due = Infinity;
    if (!path) return;
    let nodes, read = "";
    try {
      const found = await ask(path);
      [nodes, read] = [render(found), `As of ${found.read_at}.`];
    } catch (error) {
      nodes = [make("p", { className: "state bad" }, `The search failed: ${error.message}`)];
    }
    if (number !== asked) return; // a later query has overtaken it
    const took = performance.now() - began;
    if (took <= repeatedMsMax) due = performance.now() + Math.min(REST * took, REST_MS_MAX);
    else if (read) read += " This search is slow, so it is not repeated by itself.";
    if (!byId(id).querySelector("a:active")) draw(id, nodes);
    draw(`${id}-read`, [read]);
  }
  return {
    start(newPath) {
      path = newPath;
      draw(id, path ? [make("p", { className: "note" }, "Looking …")] : []);
      draw(`${id}-read`, []);
      run();
    },
    refresh(isUrgent) { if (isUrgent || (!document.hidden && performance.now() >= due)) run(); },
  };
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
    await ask(`page/retry?name=${encodeURIComponent(name)}`, { method: "POST", headers: { "RMB-Page": "1" } });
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
  const code = make("code", {}, text.replaceAll("\n", "\\u{a}")); // a pasted line break would run the command
  if (!/^(rmb-peer|rmb-relay|redis-cli) /.test(text)) return code;
  const button = make("button", { id, "aria-label": `Copy: ${visible(text)}` }, "Copy");
  button.addEventListener("click", () => copy(code));
  return make("span", { className: "command" }, code, button);
}

const LEVELS = { "wakes somebody": "wake", "can wait": "look", warning: "warning" };

// Only the remedy is searched for commands. The cause may quote another site.
function card({ level, code, cause, remedy }, number) {
  const parts = remedy.replace(/^[a-z]+ /, (word) => word[0].toUpperCase() + word.slice(1))
    .replace(/(`rmb-[^`]*`)[,.]/g, "$1") // after a command's box, a comma or full stop could begin a line
    .split(/`([^`]*)`/);
  return make("li", { className: LEVELS[level] },
    make("p", {}, make("b", {}, level[0].toUpperCase() + level.slice(1)), " ", ...unbroken(cause), " ", make("small", {}, code)),
    make("p", { className: "remedy" }, ...parts.map((part, index) => (index % 2 ? quoted(part, `copy-${number}-${index}`) : part))));
}

function problems(cards, lines) {
  const notes = lines.filter((line) => !cards.some((one) => one.line === line));
  return [...cards.map(card), ...notes.map((line) => make("li", {}, ...unbroken(line)))];
}

const hashOf = (message, site) => `#${new URLSearchParams(site ? { message, site } : { message })}`;

function timelineLink(parts, place, uid, site) {
  const link = make("a", { id: `${place}-${uid}-${site}`, href: hashOf(uid, site) }, ...parts);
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
  const cell = ({ text, tone, retry: name, find: uid, site }, index) => {
    const parts = unbroken(text);
    return make("td", { className: tone, "data-head": heads[index] },
      make("span", { dir: "auto", className: text.length <= SHORT_CHARS_MAX && !text.includes("\n") ? "whole" : "" },
        ...(uid ? [timelineLink(parts, title, uid, site)] : parts), ...(name ? [retryButton(name)] : [])));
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
  draw(id, [make("option", { value: "" }, any), ...all.map((value) => make("option", { value }, value))]);
  if (byId(id).value !== chosen) byId(id).value = chosen;
}

// The relay applies the filter, because the page has only the first rows.
async function listSites() {
  const wanted = new URLSearchParams(new FormData(byId("filter")));
  const isFiltered = [...wanted.values()].some(Boolean);
  const number = ++asked;
  let found = sites.table;
  try {
    if (isFiltered) found = await ask(`page/sites?${wanted}`);
  } catch (error) {
    found = { ...found, rows: [], note: "", empty: `The filter failed: ${error.message}` };
  }
  if (number !== asked) return; // a later filter has overtaken it
  const troubled = found.rows.filter((row) => ["bad", "wait"].includes(row[1].tone)).length;
  const rows = isExpanded || isFiltered ? found.rows : found.rows.slice(0, Math.max(troubled, SITES_FIRST));
  byId("more").hidden = rows.length === found.rows.length;
  draw("extent", [found.note]);
  draw("listed", [table({ ...found, rows, note: "" })]);
}

byId("filter").addEventListener("input", listSites);
byId("filter").addEventListener("submit", (event) => event.preventDefault());
byId("more").addEventListener("click", () => { isExpanded = true; listSites(); });

function tell(tone, text, detail = "") {
  byId("state").className = `state ${tone}`;
  draw("state", [text, ...(detail ? [make("small", { "aria-live": "off" }, detail)] : [])]);
}

function show(view) {
  document.title = `${["bad", "wait"].includes(view.tone) ? "! " : ""}${visible(view.title)}`;
  draw("title", [view.title]);
  draw("about", [view.about]);
  tell(view.tone, view.state, view.detail);
  sites = view.sites;
  byId("sites").hidden = !sites;
  if (sites) {
    choices("group", "Any group", sites.groups);
    choices("condition", "Any state", sites.states);
    listSites();
  }
  draw("charts", view.charts.map(chart));
  // A button or link that is replaced while it is pressed loses its click.
  if (!document.querySelector("#problems :active")) draw("problems", problems(view.cards, view.problems));
  if (!document.querySelector("td button:active, td a:active")) draw("tables", view.tables.map(table));
  const appears = byId("search").hidden && view.can_search;
  byId("search").hidden = byId("sent").hidden = !view.can_search;
  if (appears) {
    listSent();
    followLink();
  }
}

const sent = liveQuery("rows", (found) => [table(found.table)], Infinity);
const listSent = () => sent.start(`page/messages?${new URLSearchParams(new FormData(byId("select")))}`);

byId("select").addEventListener("change", listSent);
byId("select").addEventListener("submit", (event) => event.preventDefault());

const toneOf = (verdict) => ({ answered: "good", delivered: "good", failed: "bad" })[verdict] || "wait";

function message({ uid, summary, steps }) {
  const step = ({ at_s: at, when, text, details, tone }) => {
    const more = Object.entries(details).filter(([key, value]) => value !== null && key !== "key_hash");
    const item = make("li", { className: tone },
      make("time", { datetime: new Date(at * 1000).toISOString() }, when), make("br"), make("b", {}, text));
    if (more.length) item.append(make("small", {}, more.map(([key, value]) => `${key}: ${value}`).join(", ")));
    return item;
  };
  return make("article", { className: "message" }, make("h3", {}, uid),
    make("p", { className: "note" }, summary),
    make("ol", { className: "steps" }, ...steps.map(step)));
}

const inAddress = (name) => new URLSearchParams(location.hash.slice(1)).get(name);

// One order is shown with its steps, and several as a list of links. The address may select those of one site.
function result({ headline, orders: all, notes }) {
  const ofSite = all.filter(({ site }) => [inAddress("site"), `twin ${inAddress("site")}`].includes(site));
  const orders = ofSite.length ? ofSite : all;
  const [only] = orders.length === 1 ? orders : [];
  const link = ({ sentence, uid, site }) => make("li", {}, timelineLink([sentence], "found", uid, site));
  return [
    make("p", { className: `state ${toneOf(only?.verdict)}` }, only?.sentence ?? headline),
    ...(orders.length > 1 ? [make("ul", {}, ...orders.map(link))] : []),
    make("p", { className: "note" }, notes.join(" ")),
    ...(only ? only.messages.map(message) : []),
  ];
}

const search = liveQuery("found", result, 2000); // a slower one has walked through a large backlog
const find = (name) => search.start(name && `page/where?name=${encodeURIComponent(name)}`);

// An address that ends in #message=TEXT shows the search for that text.
function followLink() {
  if (byId("search").hidden) return;
  const name = inAddress("message");
  find(name);
  if (!name) return;
  byId("name").value = name;
  byId("found").focus({ preventScroll: true });
  byId("search").scrollIntoView();
}

window.addEventListener("hashchange", followLink);

byId("ask").addEventListener("submit", (event) => {
  event.preventDefault();
  const name = byId("name").value.trim();
  if (!name) return;
  if (location.hash !== hashOf(name)) history.pushState(null, "", hashOf(name));
  find(name);
});

document.addEventListener("keydown", (event) => {
  if (byId("search").hidden) return;
  if (event.key === "/" && !event.ctrlKey && !event.metaKey && !document.activeElement.matches("input")) {
    event.preventDefault();
    byId("name").focus();
  }
});

let events = null, silence = null, isLost = false;

// The reloaded page asks for the token.
function logOut() {
  events.close();
  clearTimeout(silence);
  document.body.hidden = true;
  location.reload();
}

function lost() {
  isLost = true;
  document.title = `! The program does not answer: ${byId("title").textContent}`;
  tell("bad", "The program does not answer. What is below may be old; the page tries again by itself.");
}

// A frozen program, or a connection that is cut silently, causes no error. Only the silence shows it.
function expectEvent() {
  clearTimeout(silence);
  silence = setTimeout(() => {
    lost();
    requests.forEach(abort);
    connect();
  }, SILENT_MS_MAX);
}

function heard() {
  expectEvent();
  for (const query of [search, sent]) query.refresh(isLost);
  isLost = false;
}

function connect() {
  events?.close();
  events = new EventSource("page/events");
  events.addEventListener("message", (event) => { heard(); show(JSON.parse(event.data)); });
  events.addEventListener("unchanged", heard);
  events.addEventListener("denied", logOut);
  events.addEventListener("error", () => {
    lost();
    if (events.readyState !== EventSource.CLOSED) return;
    ask("page/page.css", { headers: { Accept: "text/event-stream" } }).catch(() => {}); // was the token rejected?
  });
  expectEvent();
}

connect();
