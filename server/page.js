// The page displays /v1/status. It judges nothing itself: states, findings and the verdict all come from the server.
"use strict";
const groupsShown = 100, keyspacesShown = 20, typingMS = 200, pollMS = 2000, patienceMS = 6000;
const verdicts = {
  healthy: ["good", "Healthy", "Every group has a leader and all its replicas."],
  degraded: ["warn", "Degraded", "The cluster serves, but something needs attention."],
  unavailable: ["bad", "Unavailable", "Some or all groups take no writes."],
};
const tones = {
  ok: "good", up: "good", unknown: "",
  outage: "bad", leaderless: "bad", stuck: "bad", down: "bad", out_of_service: "bad",
};
const toneOf = state => tones[state] ?? "warn";
const $ = id => document.getElementById(id);
const count = n => n.toLocaleString("en");
let heard = null, typing = 0, token = sessionStorage.getItem("flotilla-token") ?? "";

function el(tag, className, ...children) {
  const e = Object.assign(document.createElement(tag), { className });
  e.append(...children);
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
  return `${+(bytes / 1024 ** power).toFixed(1)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

const duration = us => us >= 1e6 ? `${+(us / 1e6).toPrecision(2)} s` : `${+(us / 1e3).toPrecision(2)} ms`;
const badge = (state, tone = toneOf(state)) => el("span", "badge " + tone, state);
const fact = (name, value, tone = "") => el("div", "", el("dt", "", name), el("dd", tone, value));
const prose = text => text.split("`").map((part, i) => i % 2 ? el("code", "", part) : part);

function announce(tone, verdict, meaning) {
  $("banner").className = "card " + tone;
  fill("verdict", verdict);
  fill("meaning", meaning);
  document.title = `${verdict} · ${$("cluster").textContent || "flotilla"}`;
}

function finding(f) {
  return el("li", "", badge(f.level), el("div", "", el("p", "", f.text), el("p", "soft", ...prose(f.next))));
}

// chart draws series, which maps the class of a path to one value a second. NaN leaves a gap.
function chart(id, title, now, legend, format, series) {
  const peak = Math.max(0, ...Object.values(series).flat().filter(Number.isFinite));
  const unit = 10 ** Math.floor(Math.log10(peak || 1)), top = unit * Math.ceil((peak || 1) / unit);
  const width = Math.max(series.main.length - 1, 1);
  const plot = svg("svg", { viewBox: `0 0 ${width} 100`, preserveAspectRatio: "none", role: "img", "aria-label": `${title}, at most ${format(peak)}` });
  plot.append(svg("path", { class: "grid", d: `M0 0H${width}M0 50H${width}M0 100H${width}` }));
  for (const [name, values] of Object.entries(series)) {
    const d = values.map((v, i) => isNaN(v) ? "" : `${isNaN(values[i - 1]) ? "M" : "L"}${i} ${(100 - 100 * v / top).toFixed(1)}h0`).join("");
    if (d) plot.append(svg("path", { class: name, d: name === "area" ? d + "V100H0z" : d }));
  }
  const ends = (left, right) => el("div", "spread soft", el("span", "", left), el("span", "", right));
  fill(id, el("figcaption", "", title, el("b", "", now)), ends(peak ? format(top) : "no writes", legend), plot, ends("2 min ago", "now"));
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

function replica(r, g) {
  const role = r.node === String(g.leader) ? "leads" : g.learners.map(String).includes(r.node) ? "learner" : "";
  const remark = { ok: "", lagging: `${count(r.lag)} behind` }[r.state] ?? r.state.replaceAll("_", " ");
  const chip = el("span", `chip ${role} ${toneOf(r.state)}`, remark ? `${r.node} · ${remark}` : r.node);
  chip.title = r.reason ?? role;
  return chip;
}

function group(g) {
  const replicas = g.replicas ?? [...g.voters, ...g.learners].map(id => ({ node: String(id), state: "ok", applied: g.commit, lag: 0 }));
  const note = text => text ? el("span", "soft", " " + text) : "";
  return el("tr", "",
    el("td", "", g.id, note(g.id === 0 ? "catalog" : g.kind)),
    el("td", "", badge(g.state ?? "unknown"), note(g.short && `${g.voters_due - g.short} of ${g.voters_due} voters`)),
    el("td", "", ...replicas.map(r => replica(r, g)), note(g.moving && "moving to " + g.wanted_voters.join(", "))),
    el("td", "number soft", replicas.map(r => r.applied ? count(r.lag) : "–").join(" · ")),
    el("td", "number", g.term || "–"),
    el("td", "number", g.term ? count(Math.max(...replicas.map(r => r.applied + r.lag))) : "–"));
}

function keyspace(k) {
  const figure = n => el("td", "number", k.measured ? count(n) : "–"), used = k.size_bytes / k.quota_bytes || 0;
  const gauge = el("span", "gauge " + (k.alarm ? "bad" : used >= 0.8 ? "warn" : ""));
  gauge.style.setProperty("--used", `${Math.round(100 * used)}%`);
  return el("tr", "",
    el("td", "", k.name, " ", el("span", "soft", `group ${k.group}`)),
    el("td", "", k.alarm && k.state === "ok" ? "" : badge(k.state), " ", k.alarm && badge(k.alarm, "bad")),
    el("td", "", ...k.measured ? [gauge, size(k.size_bytes), el("span", "soft", ` of ${size(k.quota_bytes)}`)] : ["–"]),
    figure(k.keys), figure(k.revision), figure(k.writes_per_second), el("td", "number", count(k.watches)));
}

const sought = () => $("find").value.trim().toLowerCase();

function keyspaces({ keyspaces: list = [], keyspace_totals: all }) {
  $("tenants").hidden = !all;
  if (!all) return;
  fill("totals", `${count(all.count)} in all · ${size(all.size_bytes)} · ${count(all.writes_per_second)} writes/s · ${count(all.watches)} watches`);
  fill("keyspaces", ...list.map(keyspace));
  let note = all.count > list.length ? `Those in trouble come first, then the busiest. Find the other ${count(all.count - list.length)} by name.` : "";
  if (sought()) note = { 0: "No name contains that.", [keyspacesShown]: `The first ${keyspacesShown} matches.` }[list.length] ?? "";
  fill("unlisted", note);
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

function summary(n) {
  fill("counts",
    fact("Nodes up", `${n.nodes_up} / ${n.nodes}`, n.nodes_up < n.nodes ? "warn" : ""),
    fact("Groups led", `${count(n.groups_led)} / ${count(n.groups)}`, n.groups_led < n.groups ? "bad" : ""),
    fact("Short of replicas", count(n.groups_short), n.groups_short ? "warn" : ""));
  fill("more", n.groups > groupsShown ? `And ${count(n.groups - groupsShown)} more, none of them worse.` : "");
}

// show displays a survey, or the plain status of a host that makes none.
function show(s) {
  const members = s.nodes.filter(n => n.state !== "removed"), removed = s.nodes.filter(n => n.state === "removed");
  const transfers = s.all_transfers ?? s.transfers.map(x => ({ ...x, node: s.node }));
  fill("cluster", s.cluster);
  fill("pulse", `live from node ${s.node}`);
  fill("identity", `Cluster ${s.cluster_id} · epoch ${s.epoch}`);
  announce(...verdicts[s.verdict] ?? ["", "No verdict", "This is what one node knows."]);
  if (s.summary) summary(s.summary);
  fill("findings", ...(s.findings ?? []).map(finding));
  charts(s.traffic ?? [], members.some(n => !n.report));
  fill("nodes", ...members.map(n => node(n, s)));
  fill("removed", removed.length ? "Removed: " + removed.map(n => n.id).join(", ") : "");
  fill("transfers", ...transfers.map(transfer));
  fill("groups", ...s.groups.map(group));
  $("moving").hidden = transfers.length === 0;
  $("details").hidden = false;
}

async function poll() {
  let live = false;
  try {
    const headers = token ? { Authorization: "Bearer " + token } : {};
    const name = sought(), query = new URLSearchParams({ groups: groupsShown, keyspaces: keyspacesShown, name });
    const r = await fetch(`/v1/status?traffic&${query}`, { headers, signal: AbortSignal.timeout(patienceMS) });
    const body = parse(await r.text());
    $("ask").hidden = !r.headers.has("WWW-Authenticate");
    if (r.ok) {
      show(body);
      if (name === sought()) keyspaces(body);
      [live, heard] = [true, new Date()];
    } else if ($("ask").hidden) {
      announce("", "Refused", body.message);
    } else {
      announce("", "Token needed", token ? "That token was not accepted." : "This node shows the cluster only to holders of its HTTP token.");
    }
  } catch {
    announce("", "No answer", "This node does not answer. The cluster may be well: try another node.");
  }
  if (!live && heard) fill("pulse", "as of " + heard.toLocaleTimeString());
  document.body.classList.toggle("old", !live);
}

$("ask").addEventListener("submit", event => {
  event.preventDefault();
  token = $("token").value.trim();
  sessionStorage.setItem("flotilla-token", token);
  poll();
});

$("find").addEventListener("input", () => {
  clearTimeout(typing);
  typing = setTimeout(poll, typingMS);
});

(async () => {
  for (;;) {
    if (!document.hidden) await poll();
    await new Promise(resume => setTimeout(resume, pollMS));
  }
})();
