// The browser of keys. It reads only when it is asked to, because a read wakes the keyspace.
//
// Keys and values are bytes that a tenant has chosen. Here they are strings with one character for each byte, as atob returns them.
// They reach the document only through asText, which makes text nodes.
const logins = new Map(); // by keyspace: the user and the token, in memory only
let browsing = 0;

const bytesOf = text => Array.from(new TextEncoder().encode(text), b => String.fromCharCode(b)).join("");
const hex = (n, digits) => n.toString(16).padStart(digits, "0");

// utf8 returns the text of bytes, or null if they are not UTF-8. If they were cut short, the last character may be incomplete.
function utf8(bytes, cut) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(bytes, c => c.charCodeAt(0)), { stream: cut });
  } catch {
    return null;
  }
}

// asText returns nodes that show bytes. What is invisible or would reorder the text is spelled out, and so is all but ASCII if the
// bytes are not UTF-8. A value keeps its line feeds and tabs.
function asText(bytes, { cut = false, lines = false } = {}) {
  const text = utf8(bytes, cut);
  const hidden = text === null ? /([^ -~]+)/ : lines ? /((?:(?![\n\t])[\p{C}\p{Zl}\p{Zp}])+)/u : /([\p{C}\p{Zl}\p{Zp}]+)/u;
  const spell = c => (n => text === null || n < 128 ? "\\x" + hex(n, 2) : `\\u{${hex(n, 4)}}`)(c.codePointAt(0));
  return (text ?? bytes).split(hidden).map((part, i) => i % 2 ? el("span", "escape", [...part].map(spell).join("")) : part).filter(Boolean);
}

async function askKeys(keyspace, what, parameters, request = {}) {
  const headers = { ...authorization(), "Keyspace-Token": logins.get(keyspace)?.token ?? "" };
  try {
    const r = await fetch(`/v1/keyspaces/${encodeURIComponent(keyspace)}/${what}?${encodeQuery(parameters)}`,
      { ...request, headers, signal: AbortSignal.timeout(4 * patienceMS) });
    const body = parse(await r.text());
    return r.ok ? body : { ...body, failed: true, status: r.status, message: body.code === "no_such_path" ? "This node shows no keys." : body.message };
  } catch {
    return { failed: true, message: "This node does not answer." };
  }
}

function refusal({ message, login }, keyspace) {
  const user = logins.get(keyspace)?.user, said = message.replace(/^(flotilla|etcdserver): /, "");
  $("login").hidden = !login;
  const meaning = {
    "user name is empty": "Log in as a user of this keyspace to read its keys.",
    "invalid auth token": "The login has ended. Log in again.",
    "permission denied": `${user ? "User " + user : "This caller"} may not read all of that. Give a prefix that a role allows, or log in as another user.`,
  }[said];
  return el("p", "notice", ...meaning ? [meaning] : sentence(said));
}

function keyList(page, { keyspace, prefix = "", from, revision }) {
  const rows = page.keys.map(k => {
    const key = atob(k.key), cut = key.length < k.key_bytes;
    const name = cut ? el("span", "", ...asText(key.slice(0, 200), { cut }), quiet(` … ${size(k.key_bytes)}, too long to open here`)) : link("", { keyspace, view: "keys", prefix, from, revision, key });
    if (!cut) name.append(...asText(key));
    return el("tr", "", el("td", "key", name, " ", k.lease ? badge("lease", "") : ""), el("td", "number", count(k.version)), el("td", "number kept", count(k.mod_revision)));
  });
  const here = { keyspace, view: "keys", prefix, revision };
  const said = `${count(page.count ?? 0)} ${page.count === 1 ? "key" : "keys"}${from ? " from here on" : ""}, at revision ${count(page.revision)}.`;
  return [
    rows.length ? el("table", "card", el("tr", "", el("th", "", "Key"), el("th", "number", "Version"), el("th", "number kept", "Revision")), ...rows) : "",
    el("div", "spread below", quiet(said), el("span", "", from ? link("First", here, "button") : "", " ", page.next ? link("Next", { ...here, from: atob(page.next) }, "button") : "")),
  ];
}

function version(k) {
  const value = atob(k.value ?? ""), cut = value.length < (k.value_bytes ?? 0);
  const remarks = [`revision ${count(k.mod_revision)}`, size(k.value_bytes ?? 0), utf8(value, cut) === null && "binary",
    cut && `only the first ${size(value.length)} are shown`, k.lease && "lease " + k.lease];
  return el("article", "card version", el("div", "spread", el("b", "", `Version ${count(k.version)}`), quiet(remarks.filter(Boolean).join(" · "))),
    el("pre", "", ...value ? asText(value, { cut, lines: true }) : [quiet("empty")]));
}

function keyHistory(page, { key, older, ...listed }) {
  let end = `The key was created at revision ${count(page.keys.at(-1)?.create_revision ?? 0)}.`;
  if (page.older) end = "";
  else if (page.compacted) end = "Older versions are compacted.";
  else if (!page.keys.length) end = `There is no such key at revision ${count(page.revision)}.`;
  return [
    el("div", "spread", el("h3", "key", ...asText(key)), link("Back to the list", listed)), ...page.keys.map(version),
    el("div", "spread below", quiet(end), el("span", "", older ? link("Newest", { ...listed, key }, "button") : "", " ",
      page.older ? link("Older", { ...listed, key, older: String(page.older) }, "button") : "")),
  ];
}

// browse shows the keys, or the history of the one key, that the address names.
async function browse() {
  const at = route(), { keyspace, prefix = "", from, revision, key, older } = at, turn = ++browsing;
  $("prefix").value = utf8(prefix, false) ?? "";
  $("revision").value = revision ?? "";
  const page = await (key ? askKeys(keyspace, "history", { key, revision: older ?? revision }) : askKeys(keyspace, "keys", { prefix, from, revision }));
  if (turn !== browsing) return;
  $("login").hidden = true;
  fill("user", ...logins.has(keyspace) ? [`Logged in as ${logins.get(keyspace).user}. `, el("button", "plain", "Log out")] : []);
  $("found").replaceChildren(...page.failed ? [refusal(page, keyspace)] : (key ? keyHistory : keyList)(page, at));
  if ($("search").getBoundingClientRect().top < 0) $("search").scrollIntoView();
}

$("search").addEventListener("submit", event => {
  event.preventDefault();
  const to = addressOf({ keyspace: route().keyspace, view: "keys", prefix: bytesOf($("prefix").value), revision: $("revision").value.trim() });
  if (location.hash === to) browse();
  else location.hash = to;
});

$("login").addEventListener("submit", async event => {
  event.preventDefault();
  const { keyspace } = route(), user = $("name").value;
  const answer = await askKeys(keyspace, "login", {}, { method: "POST", body: JSON.stringify({ name: user, password: $("password").value }) });
  $("password").value = "";
  if (answer.failed) return $("found").replaceChildren(refusal({ ...answer, login: true }, keyspace));
  logins.set(keyspace, { user, token: answer.token });
  browse();
});

$("user").addEventListener("click", ({ target }) => target.tagName === "BUTTON" && logins.delete(route().keyspace) && browse());
