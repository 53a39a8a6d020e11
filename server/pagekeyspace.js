// The list of keyspaces, and the page of one. Both display /v1/status, like page.js, whose functions they use.
const loadSeconds = 10, stepSeconds = 2, nearlyFull = 0.8;
const rate = n => n >= 100 ? count(Math.round(n)) : count(+n.toFixed(1));
const loadOf = k => k.usage?.last_10s ?? {};
const perSecond = (k, ...figures) => figures.reduce((sum, f) => sum + (loadOf(k)[f] ?? 0), 0) / loadSeconds;
const refusedOf = k => Object.entries(k.usage?.refused ?? {});
const quiet = text => el("span", "soft", text);
const figure = (n, format = count) => n ? format(n) : quiet("–");

function span(seconds) {
  const [unit, name] = [[86400, "d"], [3600, "h"], [60, "min"]].find(([unit]) => seconds >= unit) ?? [1, "s"];
  return `${Math.max(1, Math.round(seconds / unit))} ${name}`;
}

const ago = ms => Date.now() - ms < 2000 ? "just now" : span((Date.now() - ms) / 1000) + " ago";

function gauge(k) {
  const used = k.size_bytes / k.quota_bytes || 0, bar = el("span", "gauge " + (k.alarm ? "bad" : used >= nearlyFull ? "warn" : ""));
  bar.style.setProperty("--used", `${Math.round(100 * used)}%`);
  return bar;
}

// stages has, for each stage of a keyspace that is set aside, what ends it and what to do. The words are those of `keyspace show`.
const lookAt = k => `\`flotilla keyspace copy ${k.name} NEW\` makes a keyspace that serves its keys`;
const expiry = k => "deleted after " + new Date(k.expires).toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
const forGood = () => "stays until you delete it";
const stages = {
  building: [expiry, () => "Let the restore end. If it has failed, repeat it."],
  abandoned: [forGood, k => `It may have acknowledged writes: ${lookAt(k)}.`],
  replaced: [expiry, k => `It takes no writes: ${lookAt(k)}, and \`flotilla keyspace set-aside ${k.name}\` ends its expiry.`],
  kept: [forGood, k => `It takes no writes: ${lookAt(k)}.`],
  resumed: [forGood, () => "It becomes an ordinary keyspace when you finalize the upgrade."],
  deleting: [() => "gone once the backup has it", k => `If the deletion was a mistake, ${lookAt(k)}.`],
};

function stageFacts(k) {
  if (!stages[k.stage]) return [];
  const [end, advice] = stages[k.stage];
  return prose(`${k.former_name ? `It was ${k.former_name}. ` : ""}Its stage is ${k.stage}: ${end(k)}. ${advice(k)}`);
}

function badges(k) {
  const stage = stages[k.stage] && Object.assign(badge(k.stage, ""), { title: stages[k.stage][0](k) });
  const marks = [stage, k.state !== "ok" && !(stage && k.state === "suspended") && badge(k.state), k.alarm && badge(k.alarm, "bad"),
    !k.alarm && k.size_bytes / k.quota_bytes >= nearlyFull && badge(percent(k.size_bytes, k.quota_bytes) + " full"),
    loadOf(k).refusals > 0 && badge("at a limit"), k.backup?.error && badge("backup fails"), k.link && linkBadge(k.link)].filter(Boolean);
  return marks.length ? marks.flatMap(mark => [mark, " "]) : [badge("ok")];
}

const problemBadge = p => badge(p.code.replaceAll("_", " "), p.code === "link_behind" ? "warn" : "bad");
const linkBadge = l => l.problems ? problemBadge(l.problems[0]) : badge(l.state, l.measured ? toneOf("ok") : "warn");

function linkLag(l) {
  if (l.state !== "following" && l.state !== "switching") return "–";
  if (!l.measured) return "unknown";
  return (l.lag_confirmed ? "" : "over ") + (l.lag_ms < 1000 ? `${l.lag_ms} ms` : span(l.lag_ms / 1000));
}

const backupLag = b => b.behind_seconds ? span(b.behind_seconds) + " behind" : "current";

// Each column has the order of /v1/status that sorts by it, its title, and its cell.
const columns = [
  ["name", "Keyspace", k => [link(k.name, { keyspace: k.name })]],
  ["state", "State", badges],
  ["size", "Size", k => k.measured ? [gauge(k), size(k.size_bytes)] : [quiet("–")]],
  ["keys", "Keys", k => [figure(k.keys)]],
  ["reads", "Reads/s", k => [figure(perSecond(k, "reads"), rate)]],
  ["writes", "Writes/s", k => [figure(k.writes_per_second, rate)]],
  ["bytes", "Bytes/s", k => [figure(perSecond(k, "received_bytes", "sent_bytes"), size)]],
  ["latency", "Latency", k => [figure(perSecond(k, "read_us", "write_us") / perSecond(k, "reads", "writes"), duration)]],
  ["watches", "Watches", k => [figure(k.watches)]],
  ["leases", "Leases", k => [figure(k.leases)]],
  ["connections", "Conns", k => [figure(k.usage?.connections)]],
  ["refused", "Refused", k => [figure(refusedOf(k).reduce((sum, [, n]) => sum + n, 0))]],
  ["backup", "Backup", k => [figure(k.backup, backupLag)]],
  ["lag", "Lag", k => [figure(k.link, linkLag)]],
];

// listing is how the list is sorted, and where its page begins. Without an order, those in trouble come first, then the busiest.
const listing = { sort: "", offset: 0 };
const sought = () => $("find").value.trim().toLowerCase();

function list(change) {
  Object.assign(listing, { offset: 0 }, change);
  $("order").value = listing.sort.replace("-", "");
  poll();
}

function keyspaces({ keyspaces: rows = [], keyspace_totals: all, keyspaces_matched: matched = 0, keyspaces_in_use: inUse }) {
  $("tenants").hidden = !all;
  if (!all) return;
  const total = sought() ? matched : all.count, sorted = listing.sort.replace("-", "");
  if (!rows.length && listing.offset) return list({});
  const empty = { backup: !rows.some(k => k.backup), lag: !rows.some(k => k.link) };
  const shown = columns.filter(([name]) => name === sorted || !empty[name]);
  // A phone has room for one figure: the one that the list is sorted by, or else the size.
  const kept = ["", "name", "state"].includes(sorted) ? "size" : sorted;
  const classOf = name => ["name", "state"].includes(name) ? name : `${name === "size" ? "size" : "number"} ${name === kept ? "kept" : "wide"}`;
  // The count at the top of the page leaves out the keyspaces that are set aside.
  const aside = inUse < all.count ? `, ${count(all.count - inUse)} of them set aside` : "";
  fill("totals", `${count(all.count)} in all${aside} · ${size(all.size_bytes)} · ${rate(all.writes_per_second)} writes/s · ${count(all.watches)} ${all.watches === 1 ? "watch" : "watches"}`);
  fill("columns", ...shown.map(([name, title]) => {
    const head = el("th", classOf(name), Object.assign(el("button", "plain", title), { value: name }));
    if (name === sorted) head.ariaSort = (name === "name") === (listing.sort === name) ? "ascending" : "descending";
    return head;
  }));
  fill("keyspaces", ...rows.map(k => el("tr", "", ...shown.map(([name, , cell]) => el("td", classOf(name), ...cell(k))))));
  const range = total > rows.length ? `${count(listing.offset + 1)} to ${count(listing.offset + rows.length)} of ${count(total)}. ` : "";
  const isLed = k => k.measured && ["ok", "lagging", "short", "suspended", "fenced", "alarmed", "disks_full"].includes(k.state);
  const unsaved = rows.some(isLed) && !rows.some(k => k.backup); // a leader reports the backup, if there is one
  fill("unlisted", rows.length ? range + (unsaved ? "No backup is configured." : "") : "No name contains that.");
  $("pager").hidden = total <= keyspacesShown;
  $("previous").disabled = listing.offset === 0;
  $("next").disabled = listing.offset + rows.length >= total;
}

function tenantCharts(k) {
  const steps = k.history?.steps ?? [], each = f => steps.map(s => s[f] / stepSeconds);
  for (const [kind, title] of [["read", "Read"], ["write", "Write"]]) {
    const many = kind + "s", values = each(many), mean = perSecond(k, kind + "_us") / perSecond(k, many);
    chart(`tenant-${many}`, `${title}s per second`, rate(perSecond(k, many)), kind === "write" ? "requested, also for leases" : "", rate, { area: values, main: values });
    chart(`tenant-${kind}-time`, `${title} latency`, mean ? duration(mean) : "–", "mean; slowest in grey", duration,
      { faint: steps.map(s => s[many] ? s[`slowest_${kind}_us`] : NaN), main: steps.map(s => s[kind + "_us"] / s[many]) });
  }
  chart("tenant-bytes", "Bytes per second", size(perSecond(k, "sent_bytes", "received_bytes")), "sent; received in grey", size,
    { area: each("sent_bytes"), faint: each("received_bytes"), main: each("sent_bytes") });
  $("tenant-refusals").classList.toggle("refusing", steps.some(s => s.refusals));
  chart("tenant-refusals", "Refusals per second", rate(perSecond(k, "refusals")), "by any limit", rate, { area: each("refusals"), main: each("refusals") });
}

const limitHints = {
  connections: "`--etcd-keyspace-connections`", requests: "`--etcd-keyspace-requests`", streams: "`--etcd-keyspace-streams`",
  watches: "`--etcd-keyspace-watches`", bytes: "`--etcd-keyspace-bytes`", size: "one request or answer was too large",
  memory: "its share of `--memory`", space: "its quota, or disk space", queue: "waited too long in a queue",
  rate: "its setting `write-rate`",
};

function backupFacts(k, g) {
  const b = k.backup;
  if (!b && stages[k.stage]) return [el("p", "soft", "Not reported while the keyspace is set aside.")];
  if (!b) return [el("p", "soft", g.leader ? "No backup is configured." : "Not known while the keyspace has no leader.")];
  return [el("dl", "", fact("State", b.error ? "failing, " + backupLag(b) : backupLag(b), b.error ? "bad" : ""),
    fact("Has revision", `${count(b.revision)} of ${count(Math.max(k.revision, b.revision))}`),
    fact("Last seen whole", b.whole ? ago(Date.parse(b.whole)) : "–"),
    fact("Last shipped", b.shipped ? ago(Date.parse(b.shipped)) : "–")), el("p", "soft", b.error ?? "")];
}

// linkPanels displays the link between a keyspace and its source.
function linkPanels({ link: l, revision }) {
  $("link").hidden = !l;
  if (!l) return;
  const switched = l.state === "switched", forwarding = { following: "forwarded to the source", switching: "held" }[l.state];
  const problems = (l.problems ?? []).map(p => el("p", "below", problemBadge(p), " ", ...prose(p.text), " ", runbookLink("docs/troubleshooting.md#" + p.code)));
  fill("link-source", ...l.source.map(url => el("p", "", url)), ...problems);
  fill("link-state", el("dl", "", ...[
    fact("State", (l.promoted ? "switched without its source" : l.state) + (l.since_unix_ms ? ", for " + span((Date.now() - l.since_unix_ms) / 1000) : "")),
    fact("Writes", switched ? "taken here, after revision " + count(l.final_revision) : l.forward && forwarding || "refused"),
    !switched && fact("Lag", linkLag(l), l.problems ? "bad" : ""),
    !switched && l.source_revision && fact("Has revision", `${count(revision)} of ${count(Math.max(revision, l.source_revision))}`),
    l.copied_bytes && fact("Copied", size(l.copied_bytes)),
    fact("Last found equal", l.compared_unix_ms ? `${ago(l.compared_unix_ms)}, at revision ${count(l.compared_revision)}` : "never"),
  ].filter(Boolean)));
}

// connecting has the lines to paste. It asks for them each time it is opened, because the keyspace's access may have changed.
const snippets = el("div"), connecting = el("details", "card panel below", el("summary", "", el("b", "", "Connect"), quiet(" with etcdctl, Go or kube-apiserver")), snippets);

function snippet({ title, text, note = "" }) {
  const code = Object.assign(el("pre", ""), { textContent: text });
  code.style.cssText = "margin: 6px 0; padding: 8px 10px; border-radius: 8px; background: var(--bg); user-select: all";
  return el("div", "below", el("p", "", title), text ? code : "", el("p", "soft", ...prose(note)));
}

async function showSnippets() {
  const name = connecting.dataset.keyspace;
  snippets.replaceChildren();
  if (!connecting.open) return;
  const answer = await askKeys(name, "connect", {});
  if (name === connecting.dataset.keyspace) snippets.replaceChildren(...answer.failed ? [el("p", "soft below", answer.message)] : answer.snippets.map(snippet));
}

// offerSnippets unfolds the lines for a keyspace that nobody uses yet.
function offerSnippets(k) {
  if (connecting.dataset.keyspace === k.name) return;
  connecting.dataset.keyspace = k.name;
  const unused = Boolean(k.measured) && !stages[k.stage] && !k.keys && !k.usage?.connections;
  if (connecting.open === unused) showSnippets();
  else connecting.open = unused;
}

// tenant displays a status that has only the keyspace of this name, or none.
function tenant(s, name) {
  const k = s.keyspaces?.[0], g = s.groups[0];
  document.title = `${name} · ${s.cluster}`;
  fill("tenant-name", name);
  if (s.verdict !== "partial") fill("cluster-state", s.verdict && s.verdict !== "healthy" ? link(badge("cluster " + s.verdict, verdicts[s.verdict][0]), {}) : "");
  $("tenant").hidden = false;
  $("tenant-body").hidden = !k;
  fill("tenant-state", ...k ? badges(k) : []);
  fill("tenant-stage", ...k ? stageFacts(k) : []);
  if (!k) {
    fill("tenant-counts");
    return fill("tenant-about", "There is no keyspace of this name.");
  }
  fill("tenant-about", ...k.measured ? [gauge(k), `${size(k.size_bytes)} of ${size(k.quota_bytes)} · revision\u00a0${count(k.revision)} · `] : [], `group\u00a0${k.group}`);
  fill("tenant-counts", fact("Keys", k.measured ? count(k.keys) : "–"), fact("Leases", k.measured ? count(k.leases) : "–"),
    fact("Watches", count(k.watches)), fact("Connections", count(k.usage?.connections ?? 0)));
  const silent = s.nodes.filter(n => n.state !== "removed" && !n.report).map(n => n.id);
  fill("tenant-partial", silent.length ? `These figures lack the clients of ${silent.length > 1 ? "nodes" : "node"} ${silent.join(", ")}.` : "");
  offerSnippets(k);
  linkPanels(k);
  tenantCharts(k);
  diagnose(k);
  const zoneOf = r => s.nodes.find(n => n.id_text === r.node)?.zone;
  fill("tenant-replicas", ...(g.replicas ?? []).map(r => el("div", "spread",
    el("span", "", `Node ${r.node} `, quiet([roleOf(r, g), zoneOf(r), r.lag && `behind by ${count(r.lag)}`, r.reason].filter(Boolean).join(" · "))),
    badge(r.state.replaceAll("_", " "), toneOf(r.state)))), el("p", "soft", g.moving ? "Moving to nodes " + g.wanted_voters.join(", ") : ""));
  fill("tenant-backup", ...backupFacts(k, g));
  fill("tenant-refused", ...refusedOf(k).map(([limit, n]) => el("div", "row", el("span", "", limit, " ", el("span", "soft", ...prose(limitHints[limit] ?? ""))), el("b", "", count(n)))),
    el("p", "soft", refusedOf(k).length ? "Since each node's start." : "Nothing since each node's start."));
  const events = (k.history?.events ?? []).map(e => el("li", "", when(e.unix_ms), el("p", "", ...sentence(e.text))));
  fill("tenant-events", ...events.length ? events : [el("li", "soft", "None")]);
}

$("overview").prepend(connecting);
connecting.addEventListener("toggle", showSnippets);
$("order").append(...columns.map(([name, title]) => new Option("By " + (name === "name" || name === "connections" ? name : title.toLowerCase()), name)));
$("order").addEventListener("change", () => list({ sort: $("order").value }));
$("columns").addEventListener("click", ({ target: { value } }) => value && list({ sort: listing.sort === value ? "-" + value : value }));
$("previous").addEventListener("click", () => list({ offset: Math.max(0, listing.offset - keyspacesShown) }));
$("next").addEventListener("click", () => list({ offset: listing.offset + keyspacesShown }));
$("find").addEventListener("input", () => {
  clearTimeout(typing);
  typing = setTimeout(list, typingMS);
});
