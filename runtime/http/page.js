"use strict";

const ROWS = innerWidth > 640 ? 20 : 5; // shown of each table until the reader asks for all
const HISTORY = 150; // overviews in the charts: five minutes
const RETRY_MS = 2000, SILENCE_MS = 8000, TYPING_MS = 300;

const $ = id => document.getElementById(id);
const points = [], sortings = {}, expanded = new Set();
let overview, stream, timer, typing, lookup, paused = false;

// ---- Elements. Strings always become text nodes, because an actor's key is anybody's text.

// A direction mark would mirror the text around it, so it is written out as the commands write it.
const DIRECTION_MARKS = /[\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;
const escaped = child => typeof child !== "string" ? child
  : child.replace(DIRECTION_MARKS, mark => `\\u${mark.charCodeAt(0).toString(16).padStart(4, "0")}`);

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) if (value != null) element.setAttribute(name, value);
  element.append(...children.flat(2).filter(Boolean).map(escaped));
  return element;
}
const el = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** Updates the children in place, so that focus and selected text survive. */
function patch(parent, ...children) {
  const wanted = children.flat().filter(Boolean);
  wanted.forEach((next, index) => {
    const old = parent.childNodes[index];
    if (!old) return parent.append(next);
    if (old.isEqualNode(next)) return;
    if (old.nodeName !== next.nodeName || !old.attributes) return old.replaceWith(next);
    for (const name of old.getAttributeNames()) if (!next.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of next.attributes) old.setAttribute(name, value);
    patch(old, ...next.childNodes);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

// ---- Values

const count = n => n.toLocaleString("en", { maximumFractionDigits: n < 10 ? 1 : 0 });
// Times are in UTC, as in the nodes' own sentences and in the commands.
const moment = at => new Date(at * 1000).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "long", timeZone: "UTC" });
const clock = at => moment(at).split(", ").at(-1);
const code = text => el("code", {}, text);
const soft = text => el("p", { class: "soft" }, text);
const flagged = (text, isBad) => el("span", { class: isBad ? "warn" : null }, text);
const trouble = n => flagged(count(n), n > 0);
const millis = ms => duration(ms / 1000);
// The address holds all that the reader has chosen, so that a reload or a link shows the same.
const chosen = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
const queryFor = fields => String(new URLSearchParams(Object.entries(fields).filter(([, value]) => value)));
const hashFor = fields => "#" + (queryFor(fields) || "all"); // an empty one would scroll to the top
const hashWith = changes => hashFor({ ...chosen(), ...changes });
const link = (actor, text) => el("a", { href: hashWith({ actor }), "data-actor": actor }, text ?? code(actor));
// The options that reach the cluster go before the arguments, which may follow a "--".
const inCluster = line => line.replace(/ (runs |state |queue )?\S+/, name => `${name} ${overview.command_options}`);
// A line may not break at the hyphens of an option.
const command = line => el("code", { class: "command" },
  inCluster(line).split(/(--[a-z-]+)/).map((part, index) => index % 2 ? el("span", {}, part) : part));

function duration(seconds) {
  const units = [[172800, 86400, "d"], [5400, 3600, "h"], [90, 60, "min"], [1, 1, "s"], [1e-3, 1e-3, "ms"], [1e-9, 1e-6, "µs"]];
  const [, size, unit] = units.find(([least]) => seconds >= least) ?? [0, 1, "s"];
  return `${count(seconds / size)} ${unit}`;
}

function fromNow(at) {
  const seconds = Math.round(at - overview.at);
  if (Math.abs(seconds) < 3) return "now"; // an overview is that old
  return seconds > 0 ? `in ${duration(seconds)}` : `${duration(-seconds)} late`;
}

// A backtick between the shell's quotes belongs to somebody's text, and must stay in the command that is copied.
const COMMAND = /`(ringcast (?:[^`'"]|'[^']*'|"[^"]*")*)`/;
const withCommands = sentence => sentence.split(COMMAND).map((part, index) => index % 2 ? command(part) : part);
// A key or an error may be anybody's text, which must not look like a command that the page advises. Any headline may
// have such text. So may the details of these rules, which have no commands.
const QUOTES_OTHERS = /dead_letters|no_node|no_device|silent|overloaded/;

/** Draws the jobs that have ended in each minute, with the failed ones at the foot of its bar. */
function minuteBars({ ended_by_minute: ended, failed_by_minute: failed }) {
  const peak = Math.max(1, ...ended);
  const bars = (counts, tone) => counts.map((n, minute) => {
    const height = n && Math.max(18 * n / peak, 2);
    return svg("rect", { class: tone, x: 8 * minute, y: 18 - height, width: 6, height });
  });
  return svg("svg", { role: "img" }, svg("title", {}, `By minute: ${ended.join(", ") || "none"}`), bars(ended), bars(failed, "bad"));
}

function state(text) {
  const tone = /^(ready|active|keyed)$/.test(text) ? "good" : /silent|blocked|not ready|failing/.test(text) ? "bad" : "warn";
  return el("span", { class: `pill ${tone}` }, text);
}

function bar(fraction, isHigh) {
  const text = fraction > 0 && fraction < 0.005 ? "<1%" : `${Math.round(fraction * 100)}%`;
  const filled = svg("rect", { width: `${fraction * 100}%`, height: "100%" });
  return el("span", { class: isHigh ? "bar warn" : "bar" }, svg("svg", { "aria-hidden": true }, filled), text);
}

function branch(row) {
  let name = row.actor ? link(row.actor) : code(`${count(row.count)} × ${row.class_name}`);
  for (let depth = Math.min(row.depth, 8); depth > 0; depth--) name = el("span", { class: "branch" }, name);
  return name;
}

// ---- Tables. A table without an `empty` text is hidden while it has no rows.

const text = (label, key, show = String) => ({ label, key, show });
const short = (label, key, show) => ({ label, key, show, kind: "short" });
const number = (label, key, show = count) => ({ label, key, show, kind: "number" });
const nodeName = id => [code(id), " ", overview.nodes.find(node => node.id === id)?.host];
const reported = show => (value, node) => node.reason ? "–" : show(value);

/** `selection` narrows a group's list to the runs that it counts, and that its command retries. */
const errorTable = (counted, selection) => ({
  limit: 5,
  columns: [
    text("handler and latest error", "actor_class", (name, group) => [
      el("p", {}, el("strong", {}, code(`${name}.${group.method}`)), " ", el("span", { class: "bad" }, group.error), " ",
        el("a", { href: searchHash(group.unique_id, name) }, "Example"), " · ",
        el("a", { href: hashFor({ ...selection(group), class: name, error: `^${group.exception}:` }) }, "List")),
      command(group.command),
    ]),
    number(counted, "count", trouble),
    number("first", "first_at", moment),
    number("last", "last_at", moment),
  ],
});

const TABLES = {
  nodes: {
    empty: "No node has reported yet.",
    columns: [
      text("node", "address", (address, node) =>
        [code(node.id), " ", el("code", { class: "soft" }, address), node.reason && soft(node.reason)]),
      short("host", "host", (host) => host ?? ""),
      short("state", "state", state),
      number("up for", "up_s", duration),
      short("share of keys", "share", reported(bar)),
      number("actors", "actors", reported(count)),
      number("messages/s", "rate", reported(count)),
      short("loop busy", "busy", reported(busy => bar(busy, busy > 0.8))),
      number("longest stall", "lag_ms", reported(ms => flagged(millis(ms), ms >= 1000))),
      text("labels", "tags", tags => tags.map(tag => el("span", { class: "pill" }, tag))),
    ],
  },
  classes: {
    empty: "No actor is active. An actor starts with its first message.",
    columns: [
      text("class", "name", code),
      short("loop time", "loop_share", share => bar(share)),
      number("actors", "actors"),
      number("messages/s", "rate"),
      number("handler time", "handler_ms", millis),
      number("messages wait", "waiting", n => flagged(count(n), n >= 50)),
      number("failures so far", "failures", trouble),
    ],
  },
  queues: {
    empty: "No messages are waiting.",
    limit: 7, // short queues come and go, and would make the page jump
    columns: [
      text("actor", "actor", name => link(name)),
      number("messages wait", "waiting", (n, queue) => [queue.grows && flagged("growing ↑ ", true), count(n)]),
      number("expected wait", "wait_s", wait => wait === Infinity ? "until it restarts" : duration(wait)),
    ],
  },
  tree: {
    empty: "No actor has been spawned.",
    keepsOrder: true,
    columns: [text("actor", "depth", (_, row) => branch(row)), short("state", "state", state), number("restarts", "restarts", trouble)],
  },
  devices: {
    columns: [
      text("device", "device", code),
      text("node", "node", nodeName),
      number("size", "size"),
      number("free", "free"),
      text("held by", "holders", names => names.map(name => el("p", {}, code(name)))),
      text("wanted by", "waiting", names => names.map(name => el("p", {}, code(name)))),
    ],
  },
  tasks: {
    columns: [
      text("function", "name", code),
      number("running", "running"),
      number("waiting", "waiting"),
      number("items left", "items_left"),
    ],
  },
  failures: errorTable("runs", group => ({ status: "failed", handler: group.method, dead_lettered: 1 })),
  retrying: errorTable("jobs", () => ({ status: "waiting" })),
  run_queues: {
    columns: [
      text("handler", "name", (name, queue) => [code(name), queue.paused && [" ", state("paused")]]),
      number("limit", "limit"),
      number("running", "running"),
      number("blocked", "blocked", trouble),
      number("queued", "queued", (n, queue) => [count(n), queue.waiting_for_device > 0 && " for a device"]),
      number("oldest wait", "oldest_wait_seconds", (wait, queue) => queue.queued ? duration(wait) : "–"),
      number("retrying", "retrying", trouble),
      number("failed", "failed", (n, queue) => [trouble(n), queue.refused && flagged(` + ${count(queue.refused)} refused`, true)]),
      number("ended in 10 min", "ended", (n, queue) => el("span", { class: "ended" }, count(n), minuteBars(queue))),
      number("median", "median_seconds", seconds => seconds ? duration(seconds) : "<1 ms"),
    ],
  },
  schedules: {
    limit: 5,
    columns: [
      text("job", "name", code),
      text("schedule", "schedule", code),
      number("next time", "next_at", at => `${moment(at)}, ${fromNow(at)}`),
    ],
  },
  work_queues: {
    columns: [text("queue", "name", code), number("waiting", "waiting"), number("in progress", "taken"), number("failed", "failed", trouble)],
  },
  topics: {
    columns: [
      text("topic", "name", code),
      number("subscribers", "subscribers"),
      number("published", "published"),
      number("unread", "buffered"),
      number("missed", "missed", trouble),
    ],
  },
  locks: { columns: [text("lock", "name", code), number("held", "held"), number("waiting", "waiting")] },
  undelivered: {
    columns: [
      text("message", "target", (target, row) => [link(target), code(`.${row.method}`), soft(row.error)]),
      text("from", "actor", name => link(name)),
      short("id", "id", code),
      short("state", "state", (text, row) => flagged(text, row.is_put_aside)),
      number("tries", "tries"),
    ],
  },
  warnings: {
    empty: "None.",
    columns: [
      text("what", "event", (event, row) =>
        [el("span", { class: row.level === "warning" ? "warn" : "bad" }, event), " ", row.actor && link(row.actor), soft(row.why)]),
      text("last on", "node", nodeName),
      number("times", "times"),
      number("last at", "at", clock),
    ],
  },
  dead_letters: {
    empty: "None.",
    columns: [
      text("message", "actor", (actor, row) => [link(actor), code(`.${row.method}`), soft(row.reason)]),
      number("times", "times"),
      number("last at", "at", clock),
    ],
  },
};

function sorted(rows, sorting) {
  if (!sorting) return rows;
  const sign = sorting.order === "ascending" ? 1 : -1, value = row => row[sorting.key] ?? "";
  return [...rows].sort((a, b) => sign * ((value(a) > value(b)) - (value(a) < value(b))));
}

function conditionsOf(queues) {
  const counts = new Map();
  for (const { condition } of queues) counts.set(condition, (counts.get(condition) ?? 0) + 1);
  return [...counts].map(([condition, n]) => `${count(n)} ${condition}`).join(", ");
}

const notListed = n => soft(`${count(n)} more are not listed.`);

function showTable(id) {
  const { columns, empty, keepsOrder, limit = ROWS } = TABLES[id], sorting = sortings[id], rows = sorted(overview[id] ?? [], sorting);
  $(id).parentElement.hidden = !rows.length && !empty;
  if (!rows.length) return patch($(id), soft(empty));
  const head = columns.map(({ label, key, kind }) =>
    el("th", { class: kind, scope: "col", "aria-sort": sorting?.key === key ? sorting.order : null },
      keepsOrder ? label : el("button", { "data-table": id, "data-sort": key }, label)));
  // A table that is too long leaves out its idle rows first, unless the reader has sorted it.
  const busy = rows.length > limit && !sorting ? rows.filter(row => row.condition !== "idle") : rows;
  const shown = expanded.has(id) ? rows : busy.slice(0, limit);
  const body = shown.map(row =>
    el("tr", {}, columns.map(({ label, key, kind, show }) =>
      el("td", { class: kind, "data-label": label }, row[key] == null ? kind && "–" : show(row[key], row)))));
  patch($(id),
    el("table", {}, el("thead", {}, el("tr", {}, head)), el("tbody", {}, body)),
    rows[shown.length]?.condition && soft(`Not shown: ${conditionsOf(rows.slice(shown.length))}.`),
    rows.length > limit && el("button", { "data-table": id }, expanded.has(id) ? "Show fewer" : `Show all ${rows.length}`),
    overview.omitted[id] && notListed(overview.omitted[id]));
}

function changeTable(id, key) {
  if (key) {
    const isDescending = sortings[id]?.key === key && sortings[id].order === "descending";
    sortings[id] = { key, order: isDescending ? "ascending" : "descending" };
  } else if (!expanded.delete(id)) {
    expanded.add(id);
  }
  id in TABLES ? showTable(id) : showAttention();
}

// ---- The overview

function tile(label, key) {
  const values = points.map(point => point[key]).filter(value => value != null), peak = Math.max(0, ...values);
  const line = values.map((value, index) => `${100 * index / (values.length - 1)},${30 - 30 * value / (peak || 1)}`).join(" ");
  const chart = svg("svg", { viewBox: "0 0 100 30", preserveAspectRatio: "none", role: "img" },
    svg("title", {}, `Recent peak: ${count(peak)}`),
    values.length > 1 && [svg("polygon", { points: `0,30 ${line} 100,30` }), svg("polyline", { points: line })]);
  return el("div", { class: "card" }, el("strong", {}, values.length ? count(values.at(-1)) : "–"), soft(label), chart);
}

function showAttention() {
  const { causes, other_causes: others, blocked, omitted } = overview, isExpanded = expanded.has("todo");
  const attention = isExpanded ? [...causes.attention, ...others] : causes.attention;
  $("attention").hidden = !attention.length;
  patch($("todo"),
    attention.map(one => el("li", { class: one.grave ? "bad" : "warn" },
      el("strong", {}, one.what),
      soft([QUOTES_OTHERS.test(one.rule) ? one.detail : withCommands(one.detail), " ", one.actor && link(one.actor, "Show")]),
      blocked && el("pre", {}, blocked.stack))),
    causes.omitted && el("li", { class: "soft" },
      el("button", { "data-table": "todo" }, isExpanded ? "Show fewer" : `Show ${count(causes.omitted)} more`),
      isExpanded && omitted.other_causes && notListed(omitted.other_causes)));
}

function showHealth(sentence, tone) {
  patch($("health"), new Text(sentence));
  $("health").className = `pill ${tone}`;
  document.title = `${$("name").textContent}: ${sentence}`;
}

function notify(sentence, mode = "") {
  patch($("notice"), new Text(sentence));
  $("notice").hidden = !sentence;
  document.body.className = mode;
}

/** Adds the overview to the charts, and derives the columns that compare nodes or moments. */
function remember(next) {
  if (!next.blocked && next.at !== overview?.at) {
    const rate = next.totals.rate || (points.length ? 0 : null); // a rate needs two reports
    const queues = new Map(next.queues.map(queue => [queue.actor, queue.waiting]));
    const troubles = { dead: next.dead_total, failed: next.failed_total, retrying: next.retrying_total };
    if (points.push({ ...next.totals, ...troubles, rate, queues }) > HISTORY) points.shift();
  }
  for (const queue of next.queues) {
    const [first, second, third] = points.slice(-3).map(point => point.queues.get(queue.actor));
    queue.grows = first < second && second < third;
    if (/failing|restarting/.test(queue.state)) queue.wait_s = Infinity;
  }
  const versions = new Set(next.nodes.map(node => node.version).filter(Boolean));
  for (const node of next.nodes) {
    node.tags = Object.entries(node.labels).map(pair => pair.join("="));
    if (versions.size > 1 && node.version) node.tags.push(`ringcast ${node.version}`);
  }
  for (const row of next.undelivered) {
    const putAside = row.is_blocked ? "blocked run" : row.is_run ? "run put aside" : "dead-lettered";
    row.state = row.is_put_aside ? putAside : "retrying";
  }
  if (next.failed_total) { // The table of failures shows those runs, so that of messages does not repeat them.
    const others = next.undelivered.length + next.omitted.undelivered - next.failed_total;
    next.undelivered = next.undelivered.filter(row => !row.is_grouped);
    next.omitted.undelivered = Math.max(others - next.undelivered.length, 0);
  }
  overview = next;
}

const age = () => overview?.nodes.length ? `The numbers below are from ${clock(overview.at)}.` : "";

function show(next) {
  remember(next);
  askForToken(false);
  $("name").textContent = next.cluster || "ringcast";
  $("live").textContent = `updated ${clock(next.at)}`;
  const { summary, attention } = next.causes;
  showHealth(summary, attention.some(one => one.grave) ? "bad" : attention.length ? "warn" : "good");
  next.blocked ? notify(age(), "blocked") : notify("");
  showAttention();
  patch($("tiles"), tile("messages a second", "rate"), tile("messages wait", "waiting"),
    tile("active actors", "actors"), tile("dropped tells", "dead"),
    points.some(point => point.retrying) && tile("retrying jobs", "retrying"),
    points.some(point => point.failed) && tile("failed runs", "failed"));
  Object.keys(TABLES).forEach(showTable);
  if (document.activeElement !== $("search")) {
    const names = [...next.classes.map(one => `${one.name} `), ...next.actors.map(([name, key]) => name + key)];
    patch($("names"), names.map(value => el("option", { value })));
  }
  if (!lookup) find();
  if (!runLookup) loadRuns();
}

function showLost(reason) {
  showHealth("no answer", "bad");
  notify(`${reason} ${age()} Trying again…`, "stale");
}

// ---- Finding an actor

/** Splits a sentence around the given actors' names, and makes those links. */
function linked(sentence, actors) {
  const actor = actors.find(name => name && sentence.includes(name));
  if (!actor) return [sentence];
  return sentence.split(actor).flatMap((part, index) => [index && link(actor), ...linked(part, actors)]);
}

function explanation(why) {
  const awaited = [why, ...why.chain].flatMap(one => one.waits_for.map(call => call.actor));
  const actors = [...awaited, ...Object.keys(why.callers), why.supervisor].filter(name => /[\])]$/.test(name));
  const [className] = why.actor.split(/[[(]/), runs = [...why.runs ?? []];
  const withRun = (sentence, { id }) => [el("a", { href: searchHash(id, className) }, id), sentence.slice(id.length)];
  const isListed = why.actor.endsWith("]"); // the runs of spawned actors cannot be searched for
  const shown = (label, sentence) => label === "run" && isListed ? withRun(sentence, runs.shift())
    : /^(name it|any open|tasks of) /.test(sentence) ? withCommands(sentence) : linked(sentence, actors);
  const lines = why.lines.map(([label, sentence]) => [el("dt", {}, label), el("dd", {}, shown(label, sentence))]);
  return [el("p", { role: "status" }, el("strong", {}, why.headline)), el("dl", {}, lines)];
}

async function find() {
  lookup?.abort();
  lookup = null;
  const name = $("search").value.trim();
  if (!name) return patch($("found"));
  const { signal } = lookup = new AbortController();
  const why = await fetch(`api/actor?${new URLSearchParams({ name })}`, { signal })
    .then(response => response.json())
    .catch(() => ({ error: "The server does not answer." }));
  if (signal.aborted) return;
  lookup = null;
  patch($("found"), why.error ? el("p", { role: "status", class: "soft" }, why.error) : explanation(why));
}

function search() {
  history.replaceState(null, "", hashWith({ actor: $("search").value }));
  find();
}

/** Shows what the address asks for. Returns whether that differs for the runs. */
function readHash() {
  const { actor, ...next } = chosen(), hasChanged = queryFor(next) !== queryFor(view);
  if (FILTERS.some(name => next[name] !== view[name])) runPages = [];
  view = next;
  showsAllSteps = false;
  $("search").value = actor ?? "";
  for (const name of TYPED) $(`run-${name}`).value = view[name] ?? "";
  if (overview) {
    find();
    loadRuns();
  }
  return hasChanged;
}

function followHash() {
  if (readHash() && queryFor(view)) $("workflows").scrollIntoView();
}

// ---- Runs

const STATUSES = ["all", "queued", "running", "waiting", "blocked", "done", "failed", "cancelled"];
const TYPED = ["id", "error", "group"], FILTERS = [...TYPED, "class", "status", "handler", "dead_lettered"];
const NO_RUN = { of: "", row: "", unique_id: "" }, ANY_HANDLER = { handler: "", dead_lettered: "" };
const RUNS = 20; // a search goes on until it has found this many
const STEPS = 40; // shown of a run until the reader asks for all: the first and the latest
const REST = 4; // a search may read a whole index, so the next one waits for this multiple of its duration
let view = {}; // the filters, and the run that is open
let runPages = [], runLookup, lastSearch, showsAllSteps = false;

const toneOf = status => ({ done: "good", running: "busy", failed: "bad", blocked: "bad", cancelled: "warn",
  approved: "good", denied: "bad", "timed out": "warn" })[status] ?? "soft";
const statusPill = status => el("span", { class: `pill ${toneOf(status)}` }, status);
const searchHash = (id, className) => hashFor({ id, class: className });
const isHeard = run => run.status === "failed" && run.ended;
const HEARD = "Its caller has received the error, so it is not counted under Failed runs.";
const valueLine = (label, text) => text && el("p", { class: "value" }, el("span", { class: "soft" }, label), " ", code(text));
const traceback = text => text && el("pre", {}, text);
/** An approval's step is "done" whatever the answer was, so its decision is shown instead. */
const outcomeOf = step => step.status === "done" && step.decision || step.status;
const runsButton = (action, value, label, isPressed) =>
  el("button", { "data-runs": action, "data-value": value, "aria-pressed": isPressed }, label);

/** A job's actor has the job's id as its key, so its function says enough. A queue of tasks runs many functions. */
const runOwner = run => run.method === "run" && run.actor === `${run.class}['${run.id}']`
  ? [link(run.actor, code(run.class)), ...(run.task ? [" ", code(run.task)] : [])]
  : [link(run.actor), code(`.${run.method}`)];

function runNotes(run) {
  // Only a job stores why it is blocked.
  const blocked = run.status === "blocked" && (run.blocked_reason ?? overview.undelivered.find(row => row.id === run.unique_id)?.error);
  const error = run.error ?? (blocked || run.attempt_error || run.step_error);
  const next = run.status === "waiting" && run.next_attempt_at;
  const notes = [run.attempt_error && `Attempt ${run.attempt} failed.`, next && `Next attempt: ${moment(next)}.`, isHeard(run) && HEARD];
  return [error && soft(error), notes.some(Boolean) && soft(notes.filter(Boolean).join(" "))];
}

function runTable({ runs, after }) {
  const cell = (label, kind, ...content) => el("td", { class: kind, "data-label": label }, content);
  const head = [["run"], ["actor or job"], ["status", "short"], ["began", "number"], ["took", "number"]];
  const row = run => el("tr", {},
    cell("run", null, el("a", { href: hashWith({ of: run.class, row: run.row, unique_id: run.unique_id }) }, code(run.id)), valueLine("Arguments", run.arguments), runNotes(run)),
    cell("actor or job", null, runOwner(run)),
    cell("status", "short", statusPill(run.status)),
    cell("began", "number", moment(run.began)),
    cell("took", "number", run.ended ? duration(run.ended - run.began) : "–"));
  return [
    runs.length
      ? el("table", {}, el("thead", {}, el("tr", {}, head.map(([label, kind]) => el("th", { class: kind, scope: "col" }, label)))),
        el("tbody", {}, runs.map(row)))
      : soft(FILTERS.some(name => view[name]) ? "No such run is open or kept." : "No run is open or kept."),
    (after || runPages.length) && el("p", { class: "field" },
      runPages.length && runsButton("newer", "", "Newer"), after && runsButton("older", after, "Older")),
  ];
}

/** Draws a step's tries as bars, and its waits and the pauses between its tries as thin ones. */
function stepBars(step, run, end) {
  const at = time => 100 * (Math.min(time, end) - run.began) / (end - run.began || 1);
  const piece = (from, to, tone, isWait, title) => svg("svg", { x: `${Math.min(Math.max(at(from), 0), 99.6)}%`, class: tone },
    svg("rect", { width: `${Math.max(at(to) - at(from), 0.4)}%`, y: isWait ? 5 : 1, height: isWait ? 4 : 12, rx: 2 },
      svg("title", {}, `${title}: ${duration(to - from)}`)));
  const isWait = step.kind !== "step", last = step.times.length - 1, isOpen = /running|waiting/.test(step.status);
  return svg("svg", { role: "img", "aria-label": outcomeOf(step) }, step.times.map(([from, to], index) => {
    const isFinal = index === last && (to == null || !isOpen), next = step.times[index + 1]?.[0] ?? (!isFinal && end);
    return [next && piece(to, next, "soft", true, "pause"),
      piece(from, to ?? end, isFinal ? toneOf(outcomeOf(step)) : "bad", isWait, isWait ? "wait" : "try")];
  }));
}

function stepRow(step, run, end) {
  const isOpen = /running|waiting/.test(step.status), took = step.began && (step.ended ?? (isOpen ? end : null));
  const notes = [{ until: "condition", sleep: "sleep", child: "child", approval: "approval" }[step.kind], step.tries > 1 && `${count(step.tries)} tries`,
    step.due && `until ${moment(step.due)}`];
  return el("li", {},
    el("span", {}, code(step.name), " ", el("span", { class: "soft" }, notes.filter(Boolean).join(", "))),
    stepBars(step, run, end),
    el("span", { class: "number" }, took ? millis(Math.round(1000 * (took - step.began))) : "–"),
    statusPill(outcomeOf(step)),
    step.child && el("p", { class: "value" }, el("span", { class: "soft" }, "Child"), " ",
      el("a", { href: searchHash(step.child.id, step.child.class) }, code(`${step.child.actor}.${step.child.method}`))),
    step.decision && [valueLine("Request", step.request), valueLine(step.decision === "denied" ? "Denied by" : "Approved by", step.by)],
    step.result !== "null" && valueLine(step.decision ? "Answer" : "Result", step.result),
    step.error && el("p", { class: step.status === "failed" ? "bad" : "soft" }, step.error),
    traceback(step.traceback));
}

function timeline(run, isOnlyMatch) {
  const times = run.steps.map(step => step.times.at(-1)).filter(Boolean).map(([from, to]) => to ?? from);
  const end = run.ended ?? (run.status === "failed" ? Math.max(run.began, ...times) : run.now);
  const hidden = showsAllSteps ? 0 : Math.max(run.steps.length - STEPS, 0), rows = steps => steps.map(step => stepRow(step, run, end));
  const shown = !hidden ? rows(run.steps) : [
    ...rows(run.steps.slice(0, STEPS / 4)),
    el("li", { class: "gap" }, runsButton("steps", "", `Show ${count(hidden)} more steps`)),
    ...rows(run.steps.slice(STEPS / 4 + hidden))];
  const omitted = run.step_count > run.steps.length ? `, the last ${count(run.steps.length)} shown` : "";
  return el("div", { class: "card" },
    el("p", { class: "title" }, el("strong", {}, code(run.id)), statusPill(run.status),
      run.steps.some(step => step.decision === "denied") && el("span", { class: "pill bad" }, "approval denied"),
      el("span", {}, runOwner(run)), el("a", { href: hashWith(isOnlyMatch ? { ...NO_RUN, id: "" } : NO_RUN) }, "Close")),
    soft(`Began ${moment(run.began)}. ${count(run.step_count)} ${run.step_count === 1 ? "step" : "steps"}${omitted}.`),
    run.failure && el("p", { class: "bad" }, run.failure),
    run.waits_for_device && el("p", {}, `It waits for ${run.waits_for_device}.`),
    isHeard(run) && soft(HEARD),
    run.ancestors?.map(id => soft(["It is a step of ", el("a", { href: searchHash(id) }, "its parent"), "."])),
    valueLine("Arguments", run.arguments),
    run.result !== "null" && valueLine("Result", run.result),
    run.approvals?.map(one => el("p", {}, "The approval ", code(one.name), " asks: ", code(one.request ?? "…"))),
    run.steps.length && el("ol", {},
      el("li", { class: "soft axis" }, el("span", {}, "step"), el("span", {}, el("span", {}, "0"), el("span", {}, duration(end - run.began))),
        el("span", { class: "number" }, "took")),
      shown),
    traceback(run.traceback),
    run.commands.map(([purpose, line]) => soft([purpose, ": ", command(line)])),
    run.arguments === null && soft("Its arguments and the results of its steps were not kept. The handler's keep= option keeps them."),
    !("arguments" in run) && soft(["For its arguments, results and traceback: ", command(`ringcast runs show ${run.unique_id}`)]));
}

async function loadRuns() {
  runLookup?.abort();
  const { signal } = runLookup = new AbortController();
  const load = query => fetch(`api/runs?${query}`, { signal })
    .then(response => response.json())
    .catch(() => ({ error: "The server does not answer." }));
  const queryAfter = after => queryFor({ ...Object.fromEntries(FILTERS.map(name => [name, view[name]])), after });
  const query = queryAfter(runPages.at(-1));
  const isSearch = TYPED.some(name => view[name]), began = Date.now();
  const isResting = isSearch && lastSearch?.query === query && began < lastSearch.until;
  let list = isResting ? lastSearch.list : await load(query);
  // A long search takes several requests. One that is repeated leaves its last result on the page meanwhile.
  while (list.is_unfinished && list.runs.length < RUNS) {
    if (lastSearch?.query !== query) patch($("runs"), list.runs.length && runTable({ runs: list.runs }), soft("Searching…"));
    const next = await load(queryAfter(list.after));
    list = { ...next, runs: list.runs.concat(next.runs ?? []) };
  }
  if (signal.aborted) return;
  if (!isResting) lastSearch = { query, list, began, until: Date.now() + REST * (Date.now() - began) };
  const onlyMatch = view.id && list.runs?.length === 1 && list.runs[0];
  const shown = view.unique_id ? { ...view, class: view.of ?? view.class } : onlyMatch;
  const run = shown && await load(queryFor({ class: shown.class, row: shown.row, unique_id: shown.unique_id }));
  if (signal.aborted) return;
  runLookup = null;
  if (list.classes) {
    patch($("run-class"), ["", ...list.classes.sort()].map(value => el("option", { value }, value || "All classes")));
    $("run-class").value = view.class ?? "";
  }
  const wasHidden = $("workflows").hidden;
  $("workflows").hidden = list.classes?.length === 0; // an error, as of the store, is shown
  if (wasHidden && queryFor(view)) $("workflows").scrollIntoView();
  patch($("statuses"), STATUSES.map(status => runsButton("status", status, status, String(status === (view.status ?? "all")))),
    view.dead_lettered && runsButton("widen", "", `only dead-lettered, of ${view.handler} ×`, "true"));
  patch($("runs"), list.error ? soft(list.error) : runTable(list), isSearch && soft(`Searched at ${clock(lastSearch.began / 1000)}.`));
  patch($("run"), run && (run.error ? el("p", { role: "status", class: "soft" }, run.error) : timeline(run, onlyMatch)));
}

/** Applies the form's filters with some changes, and keeps the other ones. */
function searchRuns(changes) {
  const typed = Object.fromEntries(TYPED.map(name => [name, $(`run-${name}`).value.trim()]));
  history.pushState(null, "", hashWith({ ...NO_RUN, ...typed, ...changes }));
  lastSearch = null;
  readHash();
}

function changeRuns(action, value) {
  if (action === "status") return searchRuns({ ...ANY_HANDLER, status: value === "all" ? "" : value });
  if (action === "widen") return searchRuns(ANY_HANDLER);
  if (action === "older") runPages.push(value);
  if (action === "newer") runPages.pop();
  if (action === "steps") showsAllSteps = true;
  loadRuns();
}

// ---- The connection

function askForToken(isAsked) {
  $("login").hidden = !isAsked;
  document.querySelector("main").hidden = isAsked;
  if (!isAsked) return;
  showHealth("not signed in", "warn");
  notify("");
  $("token").focus();
}

function later(action, ms) {
  clearTimeout(timer);
  timer = setTimeout(action, ms);
}

function connect() {
  stream?.close();
  clearTimeout(timer);
  if (paused || document.hidden) {
    document.title = $("name").textContent; // the tab must not go on saying that all is well
    return;
  }
  stream = new EventSource("api/events");
  const listen = (type, action) => stream.addEventListener(type, event => {
    later(diagnose, SILENCE_MS);
    action(JSON.parse(event.data));
  });
  listen("message", show);
  listen("unavailable", showUnavailable);
  stream.onerror = diagnose;
  later(diagnose, SILENCE_MS);
}

const showUnavailable = ({ error }) => showLost(`The cluster does not answer: ${error}.`);

/** Finds out why the stream has ended, which `EventSource` does not tell, and reconnects. */
async function diagnose() {
  stream.close();
  clearTimeout(timer);
  try {
    const response = await fetch("api/overview", { signal: AbortSignal.timeout(RETRY_MS) });
    if (response.status === 401) return askForToken(true);
    (response.ok ? show : showUnavailable)(await response.json());
  } catch {
    showLost("The connection is lost: the server of this page does not answer.");
  }
  later(connect, RETRY_MS);
}

async function signIn() {
  const headers = { Authorization: `Bearer ${$("token").value.trim()}` };
  const response = await fetch("session", { method: "POST", headers }).catch(() => null);
  $("token").value = "";
  $("refused").textContent = response?.ok ? "" : response?.status === 401 ? "The token is wrong." : "The token could not be sent.";
  if (response?.ok) connect();
}

// ---- Controls

const prefersDark = matchMedia("(prefers-color-scheme: dark)");

function setTheme(theme) {
  try {
    if (theme) localStorage.setItem("ringcast-theme", theme);
    theme = localStorage.getItem("ringcast-theme");
  } catch { /* the browser forbids storage */ }
  document.documentElement.dataset.theme = theme ?? (prefersDark.matches ? "dark" : "light");
}

prefersDark.onchange = () => setTheme();
$("theme").onclick = () => setTheme(document.documentElement.dataset.theme === "dark" ? "light" : "dark");
$("pause").onclick = () => {
  paused = !paused;
  $("pause").textContent = paused ? "Resume updates" : "Pause updates";
  connect();
};
$("login").onsubmit = event => { event.preventDefault(); signIn(); };
$("find").onsubmit = event => { event.preventDefault(); search(); };
$("find-run").onsubmit = event => { event.preventDefault(); searchRuns(); };
$("run-class").onchange = () => searchRuns({ ...ANY_HANDLER, class: $("run-class").value });
$("search").oninput = () => { clearTimeout(typing); typing = setTimeout(search, TYPING_MS); };
document.onclick = event => {
  const { actor, table, sort, runs, value } = event.target.closest("a, button")?.dataset ?? {};
  if (table) changeTable(table, sort);
  if (runs) changeRuns(runs, value);
  if (actor) {
    clearTimeout(typing); // that search would undo the link before `followHash` has seen it
    $("finder").scrollIntoView();
    $("search").focus();
  }
};
document.onkeydown = event => {
  if (event.key !== "/" || event.target.matches("input")) return;
  event.preventDefault();
  $("search").focus();
};
document.onvisibilitychange = connect;
window.onhashchange = followHash;
setTheme();
followHash();
connect();
