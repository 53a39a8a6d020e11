// The page displays /v1/status. It judges nothing itself: states, causes and the verdict all come from the server.
"use strict";
const groupsShown = 100, keyspacesShown = 20, typingMS = 200, pollMS = 2000, patienceMS = 6000;
const verdicts = {
  healthy: ["good", "Healthy", "All nodes and replicas work."],
  degraded: ["warn", "Degraded", "The cluster serves, but something needs attention."],
  unavailable: ["bad", "Unavailable", "Some or all writes fail."],
};
// stateWords has the words for people, where those of the JSON are not.
const stateWords = { short: "under-replicated", leaderless: "no leader", disks_full: "disks full" };
const tones = {
  ok: "good", up: "good", unknown: "",
  outage: "bad", leaderless: "bad", stuck: "bad", down: "bad", out_of_service: "bad",
};
const toneOf = state => tones[state] ?? "warn";
const $ = id => document.getElementById(id);
const count = n => n.toLocaleString("en");
const unfolded = new Set(); // the codes of the causes whose findings are shown
let heard = null, typing = 0, allGroups = false, opened = "", token = sessionStorage.getItem("flotilla-token") ?? "";

// visible spells out the characters that have no shape or would reorder the text, because events and findings quote users.
const visible = text => text.replace(/(?![\n\t\ufe0f])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{DI}]/gu, c => `\\u{${c.codePointAt(0).toString(16).padStart(4, "0")}}`);

function el(tag, className, ...children) {
  const e = Object.assign(document.createElement(tag), { className });
  e.append(...children.map(child => typeof child === "string" ? visible(child) : child));
  return e;
}

function svg(tag, attributes) {
  const e = document.createElementNS(document.querySelector("svg").namespaceURI, tag);
  for (const [name, value] of Object.entries(attributes)) e.setAttribute(name, value);
  return e;
}

// fill replaces only the children that have changed, so that focus and selection survive a poll.
function fill(id, ...children) {
  const parent = $(id), next = [...el("div", "", ...children).childNodes];
  if (next.length !== parent.childNodes.length) return parent.replaceChildren(...next);
  next.forEach((child, i) => child.isEqualNode(parent.childNodes[i]) || parent.childNodes[i].replaceWith(child));
}

// parse reads integers above 2^53 as strings, because a number would round them.
function parse(json) {
  return JSON.parse(json.replace(/"(?:[^"\\]|\\.)*"|\d{16,}/g, x => x[0] === '"' || Number.isSafeInteger(+x) ? x : `"${x}"`));
}

function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${+(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

const duration = us => us >= 1e6 ? `${+(us / 1e6).toPrecision(2)} s` : `${+(us / 1e3).toPrecision(2)} ms`;
const badge = (state, tone = toneOf(state)) => el("span", "badge " + tone, stateWords[state] ?? state);
const fact = (name, value, tone = "") => el("div", "", el("dt", "", name), el("dd", tone, value));
const runbookLink = href => Object.assign(el("a", "runbook", "What to do"), { href, target: "_blank" });
const prose = text => text.split("`").map((part, i) => i % 2 ? el("code", "", part) : part);

// sentence is prose with a capital letter, if the text begins with a plain word. A command, a flag or a path must stay as it is typed.
const plainWord = /^(?!(flotilla|etcd|etcdctl|etcdutl|helm|kubectl|systemctl) )[a-z]+(?=,? |$)/;
const sentence = text => prose(text.replace(plainWord, word => word[0].toUpperCase() + word.slice(1)));

// The address after # says what is shown, such as #keyspace=team-a&view=keys. Its values have one character for each byte,
// because a key need not be UTF-8.
const encodeQuery = values => Object.entries(values).filter(([, value]) => value)
  .map(([name, value]) => name + "=" + value.replace(/[^\w.\/-]/g, c => "%" + (c.charCodeAt(0) & 255).toString(16).padStart(2, "0"))).join("&");
const addressOf = place => "#" + encodeQuery(place);
const route = () => Object.fromEntries(location.hash.slice(1).split("&")
  .map(pair => pair.split("=").map(part => part.replace(/%([\da-f]{2})/gi, (_, byte) => String.fromCharCode(parseInt(byte, 16))))));
const link = (content, place, className = "") => Object.assign(el("a", className, content), { href: addressOf(place) });
const authorization = () => token ? { Authorization: "Bearer " + token } : {};

function announce(tone, verdict, ...meaning) {
  $("banner").className = "card " + tone;
  fill("verdict", verdict);
  fill("meaning", ...meaning);
  document.title = `${verdict} · ${$("cluster").textContent || "flotilla"}`;
}

// cause shows one cause with its next step. The findings that are folded under it show once the reader asks.
function cause(c) {
  const runbook = c.runbook ? [" ", runbookLink(c.runbook)] : [], open = unfolded.has(c.code);
  const toggle = Object.assign(el("button", "plain", open ? "Hide details" : "Details"), { value: c.code, ariaExpanded: open });
  const folded = c.findings.map(f => el("div", "folded", el("p", "", ...sentence(f.text)), el("p", "soft", ...sentence(f.next))));
  const saysMore = c.findings.length > 1 || c.findings.some(f => f.text.toLowerCase() !== c.text.toLowerCase());
  return el("li", "", badge(c.level), el("div", "", el("p", "cause", ...sentence(c.text)), el("p", "", ...sentence(c.detail ?? "")),
    el("p", "soft", ...sentence(c.next), ...runbook, ...saysMore ? ["\u00a0·\u00a0", toggle] : []), ...open ? folded : []));
}

// chart draws series, which maps the class of a path to one value a second. NaN leaves a gap.
function chart(id, title, now, legend, format, series) {
  const peak = Math.max(0, ...Object.values(series).flat().filter(Number.isFinite));
  const unit = format === size ? 2 ** Math.floor(Math.log2(peak || 1)) : 10 ** Math.floor(Math.log10(peak || 1)), top = unit * Math.ceil((peak || 1) / unit);
  const width = Math.max(series.main.length - 1, 1);
  const plot = svg("svg", { viewBox: `0 0 ${width} 100`, preserveAspectRatio: "none", role: "img", "aria-label": `${title}, at most ${format(peak)}` });
  plot.append(svg("path", { class: "grid", d: `M0 0H${width}M0 50H${width}M0 100H${width}` }));
  for (const [name, values] of Object.entries(series)) {
    const d = values.map((v, i) => isNaN(v) ? "" : `${isNaN(values[i - 1]) ? "M" : "L"}${i} ${(100 - 100 * v / top).toFixed(1)}h0`).join("");
    if (d) plot.append(svg("path", { class: name, d: name === "area" ? d + "V100H0z" : d }));
  }
  const ends = (left, right) => el("div", "spread soft", el("span", "", left), el("span", "", right));
  fill(id, el("figcaption", "", title, el("b", "", now)), ends(peak ? format(top) : "none", legend), plot, ends("2 min ago", "now"));
}

function charts(traffic, partial) {
  const writes = traffic.map(s => s.writes), mean = traffic.map(s => s.sum_us / s.writes);
  const slowest = traffic.map(s => s.writes ? s.slowest_us : NaN);
  chart("writes", "Writes per second", count(writes.at(-1) ?? 0), partial ? "at the nodes that report" : "at all nodes", count, { area: writes, main: writes });
  chart("latency", "Write latency", mean.at(-1) ? duration(mean.at(-1)) : "–", "mean; slowest in grey", duration, { faint: slowest, main: mean });
}

function node(n, s) {
  const self = n.id === s.node, lost = s.verdict && !n.reached && n.state !== "listed";
  let name = `Node ${n.id}`;
  if (n.http && !self) name = Object.assign(el("a", "", name), { href: `${location.protocol}//${n.http}/` });
  const facts = el("dl", "", fact("Leads", `${count(n.leads)} of ${count(n.replicas)}`), fact("Version", n.version || "–"));
  if (s.nodes.some(other => other.zone && other.state !== "removed")) facts.append(fact("Zone", n.zone || "none", n.zone ? "" : "warn"));
  if (n.report) {
    const { disk_used_bytes: used, disk_free_bytes: free, certificate_expires: expires } = n.report;
    const days = Math.floor((Date.parse(expires) - Date.now()) / 864e5);
    const tone = code => s.findings.some(f => f.node === n.id_text && f.code.startsWith(code)) ? "warn" : "";
    facts.append(fact("Disk used", size(used)), fact("Disk free", free < 0 ? "–" : size(free), tone("disk")),
      fact("Certificate", days < 0 ? "expired" : days === 1 ? "1 day" : `${count(days)} days`, tone("certificate")));
  }
  return el("article", lost ? "card node bad" : "card node",
    el("div", "spread", el("h3", "", name), badge(n.state, lost ? "bad" : undefined)), el("p", "soft", n.address), facts);
}

// pathFaults has the words for the findings that say why two running nodes cannot connect.
const pathFaults = { path_one_way: "packets do not arrive", path_too_narrow: "only small packets" };
const runsFromTo = (f, from, to) => f.from === from.id_text && f.to === to.id_text;

// faultOf returns the words for what keeps one node from connecting to another, if a finding names it.
function faultOf(from, to, findings) {
  const forth = findings.find(f => pathFaults[f.code] && runsFromTo(f, from, to));
  if (forth) return pathFaults[forth.code];
  const back = findings.find(f => pathFaults[f.code] && runsFromTo(f, to, from));
  return back?.code === "path_one_way" ? "no way back" : pathFaults[back?.code];
}

// isBroken reports whether two nodes are known to have no connection. Of two that are both out of reach, nothing is known.
function isBroken(from, to, findings) {
  const ends = [from.id_text, to.id_text];
  const isBetween = f => f.code === "link_down" && ends.includes(String(f.from)) && ends.includes(String(f.to));
  return !from.reached !== !to.reached || findings.some(isBetween);
}

// pathCell shows the path between two nodes. It is missing if they are not connected, or the first has not reported it.
function pathCell(from, to, path, findings) {
  if (from === to) return el("td", "soft", "–");
  if (!path) {
    const fault = faultOf(from, to, findings) ?? (isBroken(from, to, findings) && "no connection");
    return fault ? el("td", "", badge(fault, "bad")) : el("td", "soft", "not known");
  }
  const isDetour = f => f.code === "path_detour" && (runsFromTo(f, from, to) || runsFromTo(f, to, from));
  if (findings.some(isDetour)) return el("td", "", badge(`detour, ${duration(path.round_trip_us)}`, "warn"));
  const roundTrip = el("span", path.advised_timeout_ms ? "badge warn" : "", duration(path.round_trip_us));
  const percent = +(path.loss_ppm / 1e4).toPrecision(2);
  const isLossy = findings.some(f => f.code === "path_lossy" && runsFromTo(f, from, to));
  return el("td", "", roundTrip, el("span", "soft", " · "), el("span", isLossy ? "badge warn" : "soft", `${percent}% lost`));
}

// network has a row for the paths from each member, and a column for those to it.
function network(members, paths, findings) {
  const byEnds = new Map(paths.map(p => [`${p.from} ${p.to}`, p]));
  const cells = from => members.map(to => pathCell(from, to, byEnds.get(`${from.id} ${to.id}`), findings));
  fill("peers", el("th", "", "From"), ...members.map(to => el("th", "", `To node ${to.id}`)));
  fill("paths", ...members.map(from => el("tr", "", el("td", "", `Node ${from.id}`), ...cells(from))));
  $("network").hidden = paths.length === 0 && !findings.some(f => pathFaults[f.code]);
}

const roleOf = (r, g) => r.node === String(g.leader) ? "leads" : g.learners.map(String).includes(r.node) ? "learner" : "";

function replica(r, g) {
  const role = roleOf(r, g);
  const remark = { ok: "", lagging: r.applied ? `${count(r.lag)} behind` : "empty" }[r.state] ?? r.state.replaceAll("_", " ");
  const chip = el("span", `chip ${role} ${toneOf(r.state)}`, remark ? `${r.node} · ${remark}` : r.node);
  chip.title = r.reason ?? role;
  return chip;
}

function group(g, keyspace) {
  const replicas = g.replicas ?? [...g.voters, ...g.learners].map(id => ({ node: String(id), state: "ok", applied: g.commit, lag: 0 }));
  const note = text => text ? el("span", "soft", " " + text) : "";
  return el("tr", "",
    el("td", "", g.id, ...keyspace ? [" ", link(keyspace, { keyspace })] : [note(g.id === 0 ? "catalog" : g.name || g.kind)]),
    el("td", "", badge(g.state ?? "unknown"), note(g.short && `${g.voters_due - g.short} of ${g.voters_due} voters`)),
    el("td", "", ...replicas.map(r => replica(r, g)), note(g.moving && "moving to " + g.wanted_voters.join(", "))),
    el("td", "number soft", replicas.map(r => r.applied ? count(r.lag) : "–").join(" · ")),
    el("td", "number", g.term || "–"),
    el("td", "number", g.term ? count(Math.max(...replicas.map(r => r.applied + r.lag))) : "–"));
}

// groups lists those that need attention, and the others only if the reader has asked for them.
function groups({ groups: all, group_names: names = {}, summary: n }) {
  const troubled = all.filter(g => g.state !== "ok" || g.moving), shown = allGroups ? all : troubled, total = n?.groups ?? all.length;
  fill("groups", ...shown.map(g => group(g, names[g.id])));
  $("group-table").hidden = $("group-legend").hidden = shown.length === 0;
  let note = total > shown.length ? `And ${count(total - shown.length)} more, none of them worse.` : "";
  if (!allGroups && troubled.length < all.length) {
    note = troubled.length ? `The other ${count(total - troubled.length)} are healthy.` : `All ${count(total)} are healthy.`;
  }
  fill("more", note);
  fill("unfold", allGroups ? "Hide the healthy ones" : total > all.length ? `Show ${all.length}` : "Show all");
  $("unfold").hidden = troubled.length === all.length;
}

function transfer(x) {
  const [from, to] = x.direction === "out" ? [x.node, x.peer] : [x.peer, x.node];
  const bar = el("progress", ""), rate = 1000 * (x.bytes_done - x.bytes_before) / x.elapsed_ms;
  let text = size(x.bytes_done);
  if (x.bytes_total) {
    Object.assign(bar, { max: x.bytes_total, value: x.bytes_done });
    text += " of " + size(x.bytes_total);
  }
  if (rate > 0 && x.elapsed_ms >= 1000) {
    text += ` · ${size(rate)}/s`;
    if (x.bytes_total > x.bytes_done) text += ` · ${Math.round((x.bytes_total - x.bytes_done) / rate)} s left`;
  }
  return el("div", "spread", `Group ${x.group} from node ${from} to ${to}`, bar, el("span", "soft", text));
}

function summary({ summary: n, keyspaces_in_use: inUse, keyspaces_available: available }) {
  const [name, serving, all] = inUse ? ["Keyspaces available", available, inUse] : ["Groups led", n.groups_led, n.groups];
  fill("counts",
    fact("Nodes up", `${n.nodes_up} / ${n.nodes}`, n.nodes_up < n.nodes ? "warn" : ""),
    fact(name, `${count(serving)} / ${count(all)}`, serving < all ? "bad" : ""));
}

// show displays a survey, or the plain status of a host that makes none.
function show(s) {
  const members = s.nodes.filter(n => n.state !== "removed"), removed = s.nodes.filter(n => n.state === "removed");
  const transfers = s.all_transfers ?? s.transfers.map(x => ({ ...x, node: s.node }));
  const [tone, verdict, meaning] = verdicts[s.verdict] ?? ["", "No verdict", "This is what one node knows."], causes = s.causes ?? [];
  announce(tone, verdict, s.verdict === "healthy" && causes.length ? "All nodes and replicas work, but there are warnings." : meaning);
  if (s.summary) summary(s);
  fill("findings", ...causes.map(cause));
  charts(s.traffic ?? [], members.some(n => !n.report));
  fill("nodes", ...members.map(n => node(n, s)));
  fill("removed", removed.length ? "Removed: " + removed.map(n => n.id).join(", ") : "");
  network(members, s.paths ?? [], s.findings ?? []);
  fill("transfers", ...transfers.map(transfer));
  groups(s);
  keyspaces(s);
  $("moving").hidden = transfers.length === 0;
  $("details").hidden = false;
}

// A keyspace's page shows the cluster's verdict too, which takes a survey of all keyspaces. In a large fleet, most polls go without.
const largeFleet = 1000, verdictMS = 10000;
let verdictDue = 0;
const needsVerdict = () => opened === "" || performance.now() >= verdictDue;

// question returns the parameters of /v1/status for what the reader looks at.
const question = () => String(new URLSearchParams(opened ? { keyspace: opened } : { traffic: "", causes: "", groups: groupsShown, keyspaces: keyspacesShown, name: sought(), ...listing }));

async function poll() {
  let live = false;
  try {
    const asked = question();
    const r = await fetch("/v1/status?" + asked + (needsVerdict() ? "" : "&partial"), { headers: authorization(), signal: AbortSignal.timeout(patienceMS) });
    const body = parse(await r.text());
    if (asked !== question()) return; // the reader has moved on, and another poll is under way
    $("ask").hidden = !r.headers.has("WWW-Authenticate");
    if (r.ok) {
      fill("cluster", body.cluster === "flotilla" ? "" : body.cluster); // the default name would repeat the logo
      fill("pulse", `live from node ${body.node}`);
      fill("identity", `Cluster ${body.cluster_id} · epoch ${body.epoch}`);
      if (body.verdict !== "partial") verdictDue = opened && body.keyspace_totals?.count >= largeFleet ? performance.now() + verdictMS : 0;
      if (opened) tenant(body, opened);
      else show(body);
      [live, heard] = [true, new Date()];
    } else if ($("ask").hidden) {
      announce("", "Refused", body.message, " ", runbookLink("docs/reference/node.md#http"));
    } else {
      announce("", "Token needed", token ? "That token was not accepted." : "This node shows the cluster only to users who have its HTTP token.");
    }
  } catch {
    announce("", "No answer", "This node does not answer. The cluster may be well: try another node.");
  }
  if (!live && heard) fill("pulse", "as of " + heard.toLocaleTimeString());
  $("banner").hidden = live && opened !== "";
  document.body.classList.toggle("old", !live);
}

$("ask").addEventListener("submit", event => {
  event.preventDefault();
  token = $("token").value.trim();
  sessionStorage.setItem("flotilla-token", token);
  navigate();
});

$("findings").addEventListener("click", ({ target }) => {
  if (target.tagName !== "BUTTON") return;
  if (!unfolded.delete(target.value)) unfolded.add(target.value);
  poll();
});

$("unfold").addEventListener("click", () => {
  allGroups = !allGroups;
  poll();
});

// navigate shows what the address names.
function navigate() {
  const { keyspace = "", view } = route(), keys = view === "keys";
  if (keyspace !== opened) {
    $("details").hidden = $("tenant").hidden = $("login").hidden = true;
    fill("found");
    fill("user");
    scrollTo(0, 0);
  }
  opened = keyspace;
  resetDiagnosis();
  fill("tabs", link("Overview", { keyspace }, keys ? "" : "current"), link("Keys", { keyspace, view: "keys" }, keys ? "current" : ""));
  [$("overview").hidden, $("keys").hidden] = [keys, !keys];
  if (keyspace && keys) browse();
  return poll();
}

addEventListener("hashchange", navigate);
addEventListener("DOMContentLoaded", async () => {
  for (await navigate(); ; ) {
    await new Promise(resume => setTimeout(resume, pollMS));
    if (!document.hidden) await poll();
  }
});
