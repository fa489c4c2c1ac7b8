// Shows the answer of `GET servers`, once a second. The server judges the members, and each card its rows.
// Text enters the page as text, never as HTML. All times are by the server's clock.

const REFRESH_MS = 1000;
const TIMEOUT_MS = 4000;
const REPEATED_MS_MAX = 10000; // a proxy may repeat a report for a moment
const HEADLINE_NAME_LENGTH_MAX = 40;
const ERROR_LENGTH_MAX = 240;
const POINTS_MAX = 120;
const TIMELINE_SECONDS_MAX = 3600;
const NONE = "–";

// -- elements

const find = (selector) => document.querySelector(selector);

function fill(element, attributes = {}, ...children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.filter(Boolean));
  return element;
}

const html = (tag, ...rest) => fill(document.createElement(tag), ...rest);
const svg = (tag, ...rest) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), ...rest);
const small = (text) => text && html("small", {}, text);
const lines = (text, remark) => [html("span", {}, text), small(remark)];
const cell = (label, ...texts) => html("td", { "data-label": label }, ...lines(...texts));

// Writes control characters and marks of direction as escapes, so that no text poses as another.
// A zero-width joiner or non-joiner stays beside a visible character beyond ASCII: Persian words and emoji need it.
function visible(text) {
  const escape = (char) => ({ "\n": "\\n", "\t": "\\t" })[char] ?? `\\u{${char.codePointAt(0).toString(16)}}`;
  const hidden = /(?!\p{Join_Control})[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]|(?<![^\p{ASCII}\p{C}\p{Z}])\p{Join_Control}(?![^\p{ASCII}\p{C}\p{Z}])/gu;
  return text?.replace(hidden, escape);
}

function shortened(text, lengthMax) {
  const chars = [...text];
  return chars.length > lengthMax ? `${chars.slice(0, lengthMax - 1).join("")}…` : text;
}

// Changes only what differs, so that selected text stays selected and screen readers stay quiet.
function update(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  const children = [...fresh.childNodes];
  if (old.childNodes.length !== children.length || !old.cloneNode().isEqualNode(fresh.cloneNode())) {
    old.replaceWith(fresh);
  } else {
    children.forEach((child, at) => update(old.childNodes[at], child));
  }
}

function show(selector, ...children) {
  const element = find(selector);
  update(element, fill(element.cloneNode(), {}, ...children));
}

// -- numbers

const count = (value) => (value == null ? NONE : value.toLocaleString("en"));
const counted = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
const rounded = (value) => count(Number(value.toFixed(value < 10 ? 1 : 0)));

function withUnit(value, units) {
  if (value == null) return NONE;
  const [unit, factor] = Object.entries(units).findLast(([, least], at) => !at || value >= least);
  return `${rounded(value / factor)} ${unit}`;
}

const duration = (seconds) => withUnit(seconds, { ms: 0.001, s: 1, min: 60, h: 3600, d: 86400 });
const size = (bytes) => withUnit(bytes, { kB: 1e3, MB: 1e6, GB: 1e9, TB: 1e12 });
const utc = (seconds) => `${new Date(seconds * 1000).toISOString().slice(0, 19).replace("T", " ")} UTC`;

// -- panels

const toneOf = ({ healthy }) => (healthy == null ? "unknown" : healthy ? "good" : "bad");

const TONES = ["offline", "bad", "warning", "unknown", "good"]; // the worst first

// Gives the keyboard's focus back to the link with this text, or to the same card, or else to the headline.
function focusHeadline({ textContent, hash }) {
  const links = [...find("h1").children];
  const link = links.find((link) => link.textContent === textContent) ?? links.find((link) => link.hash === hash);
  (link ?? find("h1")).focus({ preventScroll: true });
}

// Each sentence has a `tone` and a `text`, and may link to a `card`.
function showHeadline(sentences, detail) {
  const tone = TONES.find((candidate) => sentences.some(({ tone }) => tone === candidate));
  const part = ({ tone, text, card }) => (card ? html("a", { class: tone, href: `#${card}` }, text) : text);
  document.body.className = tone;
  const focused = find("h1").contains(document.activeElement) && document.activeElement.cloneNode(true);
  show("h1", ...sentences.flatMap((sentence, at) => [at && ". ", part(sentence)]));
  if (focused) focusHeadline(focused);
  show("#detail", detail);
  document.title = `${{ good: "✓", unknown: "?" }[tone] ?? "✗"} ${find("h1").textContent} – raft-http`;
}

// Only a page without any trouble is green. Healthy members then yield the headline to the trouble.
function showVerdict(overview, cardTroubles) {
  const { healthy, leader, servers, detail, paused_since, draining_since, warnings = [] } = overview;
  const isGood = healthy === true && paused_since == null && draining_since == null;
  const isKnown = servers.every((server) => server.healthy != null);
  const members = {
    tone: isGood ? (isKnown ? "good" : "unknown") : leader ? "warning" : "bad",
    // `rafthttp status` prints the same headline, and keeps the wording that scripts may look for.
    text: overview.headline.replace("All servers are", "All members are"),
  };
  const troubles = [...cardTroubles, ...warnings.map((text) => ({ tone: "warning", text }))];
  if (isGood && overview.stale_warning) troubles.push({ tone: "warning", text: `${overview.asked} may be out of date` });
  if (members.tone === "good" && troubles.length) showHeadline(troubles, `${members.text}. ${detail}`);
  else showHeadline([members, ...troubles], detail);
}

function showCluster({ servers, leader }) {
  const radius = servers.length > 1 ? 27 : 0;
  const places = servers.map((server, at) => {
    const angle = (2 * Math.PI * at) / servers.length;
    return { id: server.id, tone: toneOf(server), x: radius * Math.sin(angle), y: -radius * Math.cos(angle) };
  });
  const from = places.find(({ id }) => id === leader);
  const line = ({ tone, x, y }) => from && svg("line", { class: tone, x1: from.x, y1: from.y, x2: x, y2: y });
  const circle = ({ id, tone, x, y }) =>
    svg("circle", { class: id === leader ? `${tone} leader` : tone, cx: x, cy: y, r: id === leader ? 10 : 7 });
  show("#cluster", ...places.map(line), ...places.map(circle));
}

function showFigure(selector, value, remark, values, peaks = []) {
  const top = Math.max(...values, ...peaks) || 1;
  const x = (at) => (100 * at) / (values.length - 1);
  const points = (series) => series.map((one, at) => `${x(at)},${34 - (30 * one) / top}`).join(" ");
  show(`${selector} b`, value);
  show(`${selector} span`, remark);
  show(
    `${selector} svg`,
    svg("polygon", { points: `0,40 ${points(values)} 100,40` }),
    svg("polyline", { points: points(values) }),
    svg("polyline", { class: "p99", points: points(peaks) }),
  );
}

// Returns the leader's last reports, with nothing for a second without a leader.
function withLoad(loads, { servers, leader }) {
  const report = servers.find(({ id, answers }) => id === leader && answers)?.report;
  return [...(loads ?? [report]), report].slice(-POINTS_MAX); // a line needs two points
}

function showLoad(loads) {
  const report = loads.at(-1);
  const rates = loads.map((load) => load?.commits_per_second ?? 0);
  showFigure("#rate", report ? rounded(rates.at(-1)) : NONE, "per second", rates);
  for (const [selector, name] of [["#commit", "commit_time"], ["#flush", "store_logs"]]) {
    const times = report?.[name];
    const series = (percentile) => loads.map((load) => load?.[name]?.[percentile] ?? 0);
    const remark = times ? `99 % within ${duration(times.p99)}` : report ? "no recent writes" : "not known";
    showFigure(selector, duration(times?.median), remark, series("median"), series("p99"));
  }
}

function memberRow(server, leader) {
  const { id, report, answers } = server;
  const tone = toneOf(server);
  const role = id === leader ? "leader" : answers ? report.state : "unknown";
  const health = { good: "Healthy", bad: server.can_serve ? "Ready, but not healthy" : "Not healthy", unknown: "Not known" }[tone];
  const advice = server.may_stop ? "safe to restart" : "needed for the quorum";
  const hasFault = tone === "good" && (report?.snapshot_error || report?.link_remark);
  const snapshot = report?.snapshot_index ? `snapshot ${count(report.snapshot_index)}` : "no snapshot";
  return html(
    "tr",
    { class: hasFault ? "warning" : answers ? tone : `${tone} outdated`, "data-id": id },
    html("th", { scope: "row" }, ...lines(id, server.address !== id && server.address)),
    html(
      "td",
      {},
      html("span", { class: id === leader ? "role leader" : "role" }, role),
      small(server.suffrage !== "voter" && "no vote"),
    ),
    html("td", { class: "health" }, ...lines(health, server.reason ?? advice)),
    cell("Log position", count(report?.last_index), report && (answers ? snapshot : `${duration(server.report_age)} ago`)),
    cell("Behind", id === leader ? NONE : count(server.lag)),
    cell("Last contact", id === leader ? NONE : duration(server.last_contact)),
    cell("Free disk", size(report?.disk_free_bytes), answers && report.store_logs && `flush ${duration(report.store_logs.median)}`),
    cell("Version", report?.version ?? NONE, report?.release?.program && `release ${report.release.program}`),
  );
}

const cards = [];

// Each feature's card.js calls this; the server appends these files to this one.
//   name: of the feature, under which the overview has its summary with the items `listed`.
//   layout: classes of dashboard.css.
//   row(item, now, summary): returns the row of one item.
//   totals(summary): returns how many items there are in all, and then texts for the heading.
//   summaryOf(overview): returns the summary for a further card of a feature, which has another name.
//   troubles(summary): returns a `tone` and a `text` for the headline, for each kind of trouble on the card.
function addCard({ name, title, layout, columns, row, totals, summaryOf, troubles }) {
  const head = html("thead", {}, html("tr", {}, ...columns.map((column) => html("th", {}, column))));
  const parts = [html("h2", {}, `${title} `, html("small")), html("table", {}, head, html("tbody"))];
  find("#cards").append(html("section", { id: name, class: `card ${layout}`, hidden: "" }, ...parts));
  cards.push({ name, row, totals, summaryOf, troubles });
}

// Returns a `tone` and a `text` for each of the `kinds` of trouble that any item has. The text names those items.
// A kind has a `tone`, a test `applies(item)`, and the text's end for `one` item and for `many`.
// `exists` says that the totals count such items, which the card may have no room for.
function findTroubles(noun, kinds, items) {
  return kinds.flatMap(({ tone, applies, exists, one, many }) => {
    const names = items.filter(applies).map(({ name }) => shortened(visible(name), HEADLINE_NAME_LENGTH_MAX));
    if (!names.length) return exists ? [{ tone, text: `Further ${noun.toLowerCase()}s ${many}` }] : [];
    const subject = names.length > 2 ? `${names[0]}, ${names[1]} and others` : names.join(" and ");
    return [{ tone, text: names.length > 1 ? `${noun}s ${subject} ${many}` : `${noun} ${subject} ${one}` }];
  });
}

// Shows the rows of each card with its totals, or hides the card if it has no rows. Returns the troubles.
function showCards(overview) {
  const found = [];
  for (const { name, row, totals, summaryOf, troubles } of cards) {
    const summary = summaryOf?.(overview) ?? overview[name] ?? overview.features?.[name];
    const rows = summary?.listed.map((item) => row(item, overview.time, summary)) ?? [];
    const [total, ...texts] = summary ? totals(summary) : [];
    find(`#${name}`).hidden = !rows.length;
    show(`#${name} h2 small`, texts.join(", "), rows.length < total && `. The first ${rows.length} are shown`);
    show(`#${name} tbody`, ...rows);
    if (rows.length && troubles) found.push(...troubles(summary).map((trouble) => ({ ...trouble, card: name })));
  }
  find("#stale").hidden = !(overview.stale_warning && find("#cards > :not([hidden])"));
  show("#stale", overview.stale_warning);
  return found;
}

function showTimeline({ servers, leaders, time }) {
  const seconds = Math.min(Math.max(time - (leaders.at(-1)?.since ?? time), 1), TIMELINE_SECONDS_MAX);
  const percent = (moment) => Math.max(0, 100 - (100 * (time - (moment ?? time))) / seconds);
  const bar = ({ term, since, until }) => {
    const width = Math.max(percent(until) - percent(since), 0.3);
    const place = { x: `${percent(until) - width}%`, width: `${width}%`, height: "100%", rx: 5 };
    return svg("rect", { class: until == null ? "current" : "", ...place }, svg("title", {}, `term ${term}`));
  };
  const row = ({ id }) => [small(id), svg("svg", {}, ...leaders.filter(({ leader }) => leader === id).map(bar))];
  const axis = html("div", { class: "axis" }, small(`${duration(seconds)} ago`), small("now"));
  show("#timeline", ...servers.flatMap(row), axis);
}

function leaderRow({ term, leader, since, until, reason, end_reason }, now) {
  return html(
    "li",
    {},
    small(utc(since)),
    html("span", {}, html("b", {}, leader), ` ${until == null ? "leads" : "led"} term ${term}`),
    html(
      "span",
      {},
      reason ? `Elected because ${reason}` : "The reason is not known",
      small(end_reason && `Stepped down: ${end_reason}`),
    ),
    small(`for ${duration((until ?? now) - since)}`),
  );
}

function showAll({ overview, loads }) {
  show("#source", `as ${overview.asked} sees it`);
  showCluster(overview);
  showLoad(loads);
  show("#members", ...overview.servers.map((server) => memberRow(server, overview.leader)));
  find("#release").hidden = !overview.servers.some(({ report }) => report?.release?.program);
  const troubles = showCards(overview);
  showTimeline(overview);
  show("#leaders", ...overview.leaders.map((change) => leaderRow(change, overview.time)));
  showVerdict(overview, troubles);
}

// -- requests

// The page links to no other member. It knows neither where that serves a dashboard, nor whether it still runs.
function showOffline(last, why) {
  const state = last ? `This page shows the state of ${last.time}, and keeps trying.` : "This page keeps trying.";
  const text = `No report from ${last?.overview.asked ?? "this member"}`;
  showHeadline([{ tone: "offline", text }], `${shortened(why, ERROR_LENGTH_MAX)}. ${state}`);
}

// Returns the body of the answer, or throws an error that says why there is none.
async function request() {
  // Not relative to the page's URL: `fetch` refuses one with a password in it.
  const url = new URL("servers", location.origin + location.pathname);
  let response;
  try {
    response = await fetch(url, { cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.ok) return await response.text();
  } catch {
    throw new Error("The browser cannot reach it");
  }
  const error = (await response.json().catch(() => null))?.error;
  const cause = typeof error === "string" ? error : response.statusText;
  throw new Error(`It answers ${response.status}${cause && `: ${cause}`}`);
}

// Shows a report, and returns what the page keeps of it. After an error, the page has the `last` one again.
function showReport(body, last) {
  try {
    const overview = JSON.parse(body);
    const since = body === last?.body ? last.since : performance.now();
    const report = { body, since, overview, time: utc(overview.time), loads: withLoad(last?.loads, overview) };
    showAll(report);
    return report;
  } catch {
    if (last) showAll(last);
    throw new Error("Its answer is no report that this page can show. Check any proxy, or reload the page");
  }
}

async function run() {
  let last;
  for (;;) {
    const next = new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    try {
      const body = await request();
      if (body === last?.body && performance.now() - last.since > REPEATED_MS_MAX) {
        throw new Error("Its answer no longer changes. Check whether a proxy repeats it");
      }
      last = showReport(body, last);
    } catch (error) {
      showOffline(last, error.message);
    }
    await next;
  }
}

run();
