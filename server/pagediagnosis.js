// Why a keyspace is full or slow. This displays /v1/keyspaces/NAME/diagnosis, which does not wake the keyspace.
const diagnosisMS = 5000, manyConnects = 10;
const percent = (part, whole) => `${Math.round(100 * part / (whole || 1))}%`;
const hostPort = (host, port) => `${host.includes(":") ? `[${host}]` : host}:${port}`;
const times = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;
const when = ms => Object.assign(el("time", "soft", ago(ms)), { title: new Date(ms).toLocaleString() });

// inquiry belongs to one visit of a keyspace's overview. It remembers a refusal of keys, so that an open page does not fill the audit log.
let inquiry = {};

function resetDiagnosis() {
  inquiry = {};
  fill("space", el("p", "soft", "Measuring…"));
  for (const id of ["prefixes", "prefix-note", "clients", "slow", "callers-note"]) fill(id);
  $("expiring").hidden = $("compact").hidden = $("callers").hidden = true;
}

async function diagnose(k) {
  const mine = inquiry;
  if ($("overview").hidden || Date.now() < mine.next) return;
  mine.next = Infinity;
  let d = mine.refusal ?? await askKeys(k.name, "diagnosis", { keys: "true" });
  const hidden = d.failed && d;
  if (hidden) {
    if (hidden.status === 403) mine.refusal = hidden;
    d = await askKeys(k.name, "diagnosis", {});
  }
  mine.next = Date.now() + diagnosisMS;
  if (mine !== inquiry) return;
  const { space = { node: "0", problem: d.code === "no_such_path" ? "This node has no such figures." : d.message }, callers } = d;
  showSpace(space, k);
  showPrefixes(space, k.name, hidden);
  $("callers").hidden = !callers;
  if (callers) showCallers(callers);
}

// grid returns a table. Each column has a title, a class, and a function that returns the content of its cell.
function grid(rows, ...columns) {
  return el("table", "", el("tr", "", ...columns.map(([title, kind]) => el("th", kind, title))),
    ...rows.map(row => el("tr", "", ...columns.map(([, kind, cell]) => el("td", kind, ...[cell(row)].flat())))));
}

function stack({ live_bytes: live, history_bytes: history }, whole) {
  const bar = el("span", "stack");
  bar.style.setProperty("--live", percent(live, whole));
  bar.style.setProperty("--used", percent(live + history, whole));
  return bar;
}

function showSpace(s, k) {
  $("compact").hidden = !s.history_bytes;
  if (s.node === "0") return fill("space", el("p", "soft", ...sentence(s.problem ?? "")));
  const used = s.live_bytes + s.history_bytes, { value, source, keeps } = s.compaction;
  const origin = source !== "flags" ? "set for the " + source : value === "off" ? "not set" : "set by the flags of node\u00a0" + s.node;
  const legend = (kind, name, bytes) => el("div", "row", el("span", "legend " + kind, name), el("b", "", size(bytes)));
  fill("space", stack(s, Math.max(k.quota_bytes, used)),
    legend("live", "Live data", s.live_bytes), legend("history", "History", s.history_bytes), legend("", "Free", Math.max(0, k.quota_bytes - used)),
    el("p", "soft below", `Automatic compaction: ${/^\d+$/.test(value) ? "by revision" : value} (${origin}), which keeps ${keeps}. `,
      s.compact_revision ? `Last compacted at revision ${count(s.compact_revision)}.` : "Never compacted."),
    el("p", "below", ...k.measured && s.live_bytes >= nearlyFull * k.quota_bytes ?
      prose(`Live data alone takes ${percent(s.live_bytes, k.quota_bytes)} of the quota. Delete keys and then compact, or raise it with \`flotilla keyspace quota\`.`) : []));
  if (getSelection().type === "Range" && getSelection().containsNode($("compact-command"), true)) return; // the reader is copying it
  fill("compact-frees", size(s.history_bytes));
  fill("compact-command", ...["flotilla keyspace compact", k.name, `--revision ${s.revision}`].flatMap(words => [" ", el("span", "", words)]).slice(1));
}

function prefixCell(row, keyspace) {
  const prefix = atob(row.prefix_base64), name = link("", { keyspace, view: "keys", [row.single_key ? "key" : "prefix"]: prefix }, "key");
  name.append(...asText(prefix));
  const cell = el("div", "", name, " ", row.single_key ? badge(row.keys ? "key" : "deleted key", "") : "");
  cell.style.paddingLeft = `${row.depth * 16}px`;
  return cell;
}

function showPrefixes(s, keyspace, hidden) {
  const { rows = [], total_bytes: total, estimated, provisional, revision } = s.prefixes ?? {}, about = estimated ? "~" : "";
  fill("prefixes", ...rows.length ? [grid(rows,
    ["Largest prefixes", "grows", r => prefixCell(r, keyspace)],
    ["Share", "number kept", r => [stack(r, total), el("span", "share", about + percent(r.live_bytes + r.history_bytes, total))]],
    ["Live", "number", r => figure(r.live_bytes, size)], ["History", "number", r => figure(r.history_bytes, size)],
    ["Keys", "number", r => figure(r.keys)])] : [el("h3", "", "Largest prefixes")]);
  let note = [`${estimated ? "Estimated from a random sample" : "Counted"} at revision ${count(revision ?? 0)}.`];
  if (s.node === "0") note = ["Not known."];
  else if (hidden?.login) note = ["Prefixes and ranges are shown only to a user who may read all keys. ", link("Log in", { keyspace, view: "keys" })];
  else if (hidden) note = prose("Prefixes and ranges are hidden: " + hidden.message.replace(/^flotilla: /, "") + `. An administrator sees them with \`flotilla keyspace show ${keyspace}\`.`);
  else if (s.problem) note = sentence(s.problem);
  else if (provisional) note.push(" It is rough until the last compaction has been cleared from the disk.");
  else if (!rows.length) note = [s.prefixes_pending ? "Counting…" : total ? "The keys are spread evenly: no prefix has 1% of the size." : "There are no keys."];
  fill("prefix-note", ...note);
}

const caller = c => [el("div", "", c.user || "no user"), el("div", "soft", hostPort(c.host, c.port)),
  ...c.serial ? [el("div", "soft", "serial " + c.serial.replace(/^(.{6}).{3,}(.{4})$/, "$1..$2"))] : []];
const requestsOf = c => c.gets + c.lists + c.writes + c.watches + c.other;

function mostRead({ reads: [read] = [] }) {
  if (!read) return quiet("–");
  return [el("div", "key", read.range ?? ""), el("div", "soft", `${times(read.times, "time")} · ${times(read.keys_read, "key")} · from port ${read.port}`)];
}

function slowRequest(r) {
  const remarks = [(r.spent ?? []).map(s => `${s.phase} ${duration(s.us)}`).join(", "), r.keys_read > 1 && `${times(r.keys_read, "key")}, ${size(r.sent_bytes)}`,
    r.similar && `${count(r.similar)} more like it`, r.error && "failed: " + r.error];
  return [el("div", "key", `${r.method} ${r.range ?? ""}`), el("div", "soft", remarks.filter(Boolean).join(" · "))];
}

function showCallers({ clients, other_clients: others, slow_requests: slow, slow_threshold_us: threshold, certificates = [], missing_nodes: missing }) {
  fill("clients", clients ? grid(clients,
    ["Client", "who", c => [...caller(c), el("div", "soft", c.agent ?? ""), c.connects >= manyConnects ? quiet(times(c.connects, "new connection")) : ""]],
    ["Reads most", "grows", mostRead],
    ["Requests/s", "number kept", c => rate(requestsOf(c) / c.seconds)], ["Gets", "number", c => figure(c.gets)], ["Lists", "number", c => figure(c.lists)],
    ["Writes", "number", c => figure(c.writes)], ["Failed", "number", c => figure(c.failed)], ["Sent", "number", c => figure(c.sent_bytes, size)]) : el("p", "soft", "None"),
    el("p", "soft", ...others ? [`All other clients: ${times(requestsOf(others), "request")}.`] : []));
  fill("slow", slow ? grid(slow,
    ["Client", "who", caller], ["Request, and where the time went", "grows", slowRequest], ["Node", "number", r => r.node],
    ["Took", "number kept", r => [el("div", "", duration(r.took_us)), when(r.unix_ms)]]) :
    el("p", "soft", threshold ? `None took longer than ${duration(threshold)}.` : "None"));
  fill("callers-note", ...missing ? [`Clients and slow requests are missing for nodes that are down or hung: ${missing.join(", ")}.`] : []);
  $("expiring").hidden = !certificates.length;
  fill("expiring", ...certificates.map(c => {
    const left = (c.ends_unix_ms - Date.now()) / 1000;
    return el("p", "", badge(left > 0 ? "expires in " + span(left) : "expired", left <= 0 ? "bad" : c.overdue ? "warn" : ""), ` Client certificate “${c.name}” `,
      quiet(`used from ${c.host} · ${times(c.connections, "connection")} · serial ${c.serial}`));
  }));
}
