// The page: each place asks the API for what it shows, and again when the API tells that it has changed.
// What users wrote gets into the page as text only: `h` and `s` make elements, never HTML.

const api = "api/v1";
const main = document.getElementById("main");
const dialog = document.getElementById("dialog");
const SVG = "http://www.w3.org/2000/svg";

// --- making elements ---

const isShown = each => each !== null && each !== undefined && each !== false;

function make(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes || {})) {
    if (name.startsWith("on")) element[name] = value;
    else if (isShown(value)) element.setAttribute(name, name.startsWith("aria") || value !== true ? value : "");
  }
  for (const child of children.flat(Infinity)) if (isShown(child)) element.append(child);
  return element;
}
// A number is never broken across lines, so each gets an element that does not wrap.
const NUMBER = /((?<![\p{L}\d])[-+]?\.?\d+(?:\.\d+|(?:[,:/]\d+){1,2})?(?:e[-+]?\d+)?(?:%| (?:m?s|min|h|days|bytes|[KMG]iB))?(?![\p{L}\d]))/iu;
const unbroken = child => typeof child !== "string" ? child : child.split(NUMBER).map((piece, place) => place % 2 && piece.length > 1 && piece.length < 40 ? make(document.createElement("span"), { class: "whole" }, [piece]) : piece || null);
const h = (tag, attributes, ...children) => make(document.createElement(tag), attributes, tag === "option" ? children : children.flat(Infinity).map(unbroken));
const s = (tag, attributes, ...children) => make(document.createElementNS(SVG, tag), attributes, children);

// Changes only what differs, so that focus, selected text, typed text and scrolling stay.
function patch(old, fresh) {
  const wanted = [...fresh.childNodes], keyOf = node => node.dataset?.key;
  const keys = new Set(wanted.map(keyOf));
  for (const node of [...old.childNodes]) if (keyOf(node) && !keys.has(keyOf(node))) node.remove();
  let own = old.firstChild;
  for (const node of wanted) {
    if (!own || own.nodeName !== node.nodeName || keyOf(own) !== keyOf(node)) { old.insertBefore(node, own); continue; }
    if (own.nodeType === Node.TEXT_NODE) { if (own.data !== node.data) own.data = node.data; }
    else {
      for (const { name } of [...own.attributes]) if (name !== "open" && !node.hasAttribute(name)) own.removeAttribute(name);
      for (const { name, value } of node.attributes) if (name !== "open" && own.getAttribute(name) !== value) own.setAttribute(name, value);
      for (const name of ["onclick", "onchange", "oninput", "onsubmit"]) own[name] = node[name];
      const value = own.matches(".filter:not(:focus)") ? node.value : null;
      patch(own, node);
      if (value !== null) own.value = value;
    }
    own = own.nextSibling;
  }
  while (own) { const next = own.nextSibling; own.remove(); own = next; }
}

// --- asking ---

// As JSON.parse, but an integer that a Number would round is a BigInt. On its way it is a text with a unique mark.
function parsed(text) {
  if (!/[\s:,[-]\d{16}/.test(text)) return JSON.parse(text);
  const mark = `${Math.random()}#`, isLarge = token => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
  const marked = text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][-+.\deE]*/g, token => isLarge(token) ? `"${mark}${token}"` : token);
  return JSON.parse(marked, (_, value) => typeof value === "string" && value.startsWith(mark) ? BigInt(value.slice(mark.length)) : value);
}

// A report is this page with the answers inside.
const kept = parsed(document.getElementById("kept")?.textContent || "null");

function keptAnswer(address) {
  const [path, search] = address.split("?"), query = new URLSearchParams(search), task = query.get("task");
  const found = path.endsWith("/task") ? kept[`${path}s/${task}`] : kept[`${decodeURIComponent(path)}?task=${task}`] || kept[decodeURIComponent(path)];
  if (!found) throw new Error("This is not in the report.");
  const only = (list, fits) => { const items = list.items.filter(fits); return { ...list, items, total: items.length === list.items.length ? list.total : items.length }; };
  const isOwn = each => !task || `${each.dag}/${each.task}` === task;
  if (found.kind === "made") return { ...found, results: only(found.results, isOwn), files: only(found.files, isOwn), notebooks: only(found.notebooks, isOwn) };
  if (found.kind === "tasks") return only(found, each => [null, "", each.instances ? "" : each.shown_state].includes(query.get("shown_state")) && `${each.dag}/${titled(each.name, each.label)}`.toLowerCase().includes((query.get("q") || "").toLowerCase()));
  return found.kind === "lines" ? only(found, isOwn) : found;
}

// The answers for the latest look. After a slow one, the page is drawn from them again.
const answers = new Map();
function ask(path, body) {
  if (body !== undefined) return request(path, body);
  if (!answers.has(path)) answers.set(path, request(path));
  return answers.get(path);
}

async function request(path, body) {
  if (kept) return keptAnswer(path);
  const options = body === undefined ? {} : { method: "POST", headers: { "X-MeshFlow": "1", "Content-Type": "application/json" }, body: JSON.stringify(body) };
  const answer = await fetch(`${api}/${path}`, options).catch(() => { throw Object.assign(new Error("the dashboard's server does not answer"), { isAway: true }); });
  const content = await answer.text().then(parsed).catch(() => ({ message: `the server has answered ${answer.status}` }));
  if (!answer.ok) throw Object.assign(new Error(content.message), content, { isAway: answer.status === 503 });
  return content;
}

// For answers that take long: null until it is there, and the last one while a newer `version` is read.
const slow = new Map();
function later(path, version) {
  if (kept) return keptAnswer(path);
  const entry = slow.get(path) || { answer: null };
  slow.delete(path);
  slow.set(path, entry);
  if (slow.size > 8) slow.delete(slow.keys().next().value);
  if (entry.version !== version && !entry.isAsked) {
    Object.assign(entry, { version, isAsked: true });
    request(path).catch(error => ({ error: error.message })).then(answer => {
      entry.answer = answer;
      setTimeout(() => { entry.isAsked = false; if (answer.error) entry.version = null; }, 3000);
      looking = look();
    });
  }
  return entry.answer;
}
const whenRead = (answer, draw) => !answer ? soft("Reading…") : answer.error ? h("p", { class: "problem" }, answer.error) : draw(answer);
const part = encodeURIComponent;

// --- words ---

function took(seconds) {
  if (seconds === null || seconds === undefined || Number.isNaN(seconds)) return "";
  if (seconds < 1) return `${Math.round(Math.max(0, seconds) * 1000)} ms`;
  if (seconds < 99) return `${seconds.toFixed(1)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${(seconds / 3600).toFixed(1)} h` : `${Math.round(seconds / 86400)} days`;
}
const moment = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
const now = () => kept ? Date.parse(kept.at) : Date.now();
function when(text) {
  if (!text) return "";
  const at = new Date(text), ago = (now() - at) / 1000, whole = moment.format(at);
  const shown = kept || ago > 86400 ? whole : ago < -1 ? `in ${took(-ago)}` : ago < 60 ? "just now" : ago < 120 ? "1 min ago" : `${took(ago)} ago`;
  return h("time", { datetime: text, title: whole }, shown);
}
const lasted = (start, end) => start ? took(((end ? new Date(end) : now()) - new Date(start)) / 1000) : "";
const counted = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
const size = bytes => bytes < 1024 ? counted(bytes, "byte") : bytes < 2 ** 20 ? `${(bytes / 1024).toFixed(1)} KiB` : bytes < 2 ** 30 ? `${(bytes / 2 ** 20).toFixed(1)} MiB` : `${(bytes / 2 ** 30).toFixed(1)} GiB`;
const warningsOf = mesh => mesh.warnings.length ? h("ul", { class: "needs", "data-key": "needs", "aria-label": "What needs a person" }, mesh.warnings.map(each => li(each.text, each.fix ? [each.fix.startsWith("meshflow ") ? " " : "; ", remedy(each.fix)] : null, each.output ? h("pre", {}, each.output.join("\n")) : null))) : null;
const drawResource = ([name, { used, total }]) => name === "memory" ? ["Memory", `${used ? size(used) : 0} of ${size(total)} set aside`] : [name === "gpus" ? "GPUs" : name, `${used} of ${total} in use`];
const capital = word => word[0].toUpperCase() + word.slice(1);
const state = word => h("span", { class: `state ${word}` }, word);
const stateOf = run => state(run.now?.state || run.state);
const titled = (name, label) => label ? `${name} ${label}` : name;
const labelled = label => label ? span("label", " ", label) : null;
function timeLeft(run) {
  if (!run.now?.likely_end_at) return "";
  const left = Math.max(1, (Date.parse(run.now.likely_end_at) - now()) / 1000), [unit, length] = [["days", 86400], ["h", 3600], ["min", 60]].find(each => left >= 2 * each[1]) || ["s", 1];
  return `about ${Math.round(left / length)} ${unit} left`;
}
const callsOf = calls => `${calls.running.toLocaleString("en")} running, ${calls.waiting.toLocaleString("en")} waiting`;
const asJson = value => typeof value === "bigint" ? String(value) : Array.isArray(value) ? `[${value.map(asJson)}]`
  : value && typeof value === "object" ? `{${Object.entries(value).map(pair => pair.map(asJson).join(":"))}}` : JSON.stringify(value);
const asText = value => typeof value === "string" ? value : asJson(value);
const written = values => Object.entries(values || {}).map(([name, value]) => `${name}=${asText(value)}`).join("  ");
const quoted = text => /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
const account = run => run.user?.replace(/@[^@]*$/, "");
const short = run => run.id.slice(0, 8);
const ESCAPE = /(\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)|[ -/]*[0-~]))/;
const announce = text => { const line = document.getElementById("announcement"); if (line.textContent !== text) line.textContent = text; };

// --- pieces ---

const soft = (...text) => h("p", { class: "soft" }, text);
const [p, h1, h2, div, li, tr] = ["p", "h1", "h2", "div", "li", "tr"].map(tag => (...content) => h(tag, {}, content));
const block = (kind, ...content) => h("div", { class: kind }, content);
const span = (kind, ...content) => h("span", { class: kind }, content);
const muted = (...text) => span("soft", text);
const strip = (...content) => block("bar", content);
const errorLine = () => h("p", { class: "problem", role: "alert" });
const button = (text, onclick, more) => h("button", { type: "button", onclick, ...more }, text);
const sheet = (title, ...content) => h("section", { class: "sheet", "data-key": title }, h2(title), content);
const fields = pairs => h("dl", {}, pairs.filter(Boolean).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
// A heading is "Name" or "Name.class".
const table = (heads, rows) => block("rows", h("table", {}, h("thead", {}, tr(heads.map(each => h("th", { scope: "col", class: each.split(".")[1] }, each.split(".")[0])))), h("tbody", {}, rows)));
const td = (kind, ...content) => h("td", { class: kind || null, title: kind.includes("text") ? content[0] : null }, content);
const row = (address, key, ...cells) => h("tr", { tabindex: 0, "data-key": key, onclick: event => { if (!event.target.closest("a")) go(address); } }, cells);
const link = (address, ...text) => h("a", { href: `#${address}` }, text);

const command = text => button(h("code", {}, text), async event => {
  const own = event.currentTarget;
  getSelection().selectAllChildren(own);
  await navigator.clipboard?.writeText(own.textContent).then(() => announce("Copied"), () => {});
}, { class: "command", title: "Copy the command" });
const runCommand = (verb, run) => p(command(`meshflow ${verb} ${short(run)}`));

// Advice in words may end with a command.
const remedy = fix => {
  const [, words, typed] = fix.match(/^(|.*?: )(meshflow .*)$/s) ?? [, fix];
  return [words, typed ? command(typed) : null];
};

// A printed line. Of the codes for terminals, the usual colours and bold are shown, and the others left out.
function coloured(text) {
  let colour = null, isBold = false;
  return text.split(ESCAPE).map((piece, place) => {
    if (place % 2 === 0) return piece && (colour !== null || isBold) ? h("span", { class: `colour-${colour ?? "none"}${isBold ? " bold" : ""}` }, piece) : piece;
    const codes = piece.match(/^\x1b\[([\d;]*)m$/)?.[1].split(";").map(Number) || [];
    while (codes.length) {
      const code = codes.shift();
      if (code === 38 || code === 48) codes.splice(0, codes[0] === 5 ? 2 : 4);
      if ([0, 38, 39].includes(code)) colour = null;
      if ([0, 1, 22].includes(code)) isBold = code === 1;
      if (code >= 30 && code <= 37 || code >= 90 && code <= 97) colour = code % 10;
    }
    return null;
  });
}

const downloads = (items = []) => items.length ? span("downloads", items.map(each => h("a", { href: each.url, download: each.name, title: `Download ${each.name}`, "aria-label": `Download ${each.name}` }, each.format)),
  items.filter(each => each.warning).map(each => muted(each.warning))) : null;

function why(reason) {
  return block("why",
    reason.text, reason.since ? muted(" (", when(reason.since), ")") : null,
    reason.until ? muted(" until ", when(reason.until)) : null,
    reason.fix ? div(remedy(reason.fix)) : null, reason.because.map(why));
}

// The current address with other parameters, or with another path. Empty parameters are left out.
function here(changes, path) {
  const [own, search] = currentHash().slice(1).split("?"), query = new URLSearchParams(search);
  for (const [name, value] of Object.entries(changes)) value ? query.set(name, value) : query.delete(name);
  return `${path || own}${query.size ? "?" : ""}${query}`;
}
let typing;
const filter = name => event => {
  history.replaceState(null, "", `#${here({ [name]: event.target.value, offset: "", before: "" })}`);
  if (!pathOf(currentHash())[1]) listHash = currentHash();
  clearTimeout(typing);
  typing = setTimeout(refresh, name === "q" ? 200 : 0);  // A search may read all runs, so it waits for the last key.
};
const searchBox = (query, label) => h("input", { type: "search", id: "search", class: "filter", placeholder: `${label}  /`, "aria-label": label, value: query.get("q") || "", oninput: filter("q") });
const choice = (query, name, options) => h("select", { class: "filter", "aria-label": capital(name), onchange: filter(name) },
  options.map(([value, text]) => h("option", { value, selected: value === (query.get(name) || "") }, text)));

// --- places ---

let newest = null;  // The time of the newest run in the list.

const places = {
  async runs(_, query) {
    const asked = new URLSearchParams(query), day = new Date(`${query.get("day")}T00:00`);
    if (day > 0) {
      asked.set("since", day / 1000);
      if (!query.has("before")) asked.set("before", day.setDate(day.getDate() + 1) / 1000);
    }
    const [mesh, runs] = await Promise.all([ask("mesh"), ask(`runs?${asked}`)]);
    const up = mesh.nodes.items.filter(node => ["alive", "draining", "suspect"].includes(node.state));
    const busy = up.reduce((sum, node) => sum + (node.busy_slots || 0), 0), slots = up.reduce((sum, node) => sum + node.slots, 0);
    const isRead = newest && shownHash === currentHash() && (scrollY > 0 || main.querySelector("tbody:hover, tbody:focus-within"));
    const items = runs.items.filter(run => !isRead || run.created_at <= newest), fresh = runs.items.length - items.length;
    newest = items[0]?.created_at;
    const among = (key, read) => choice(query, key, [["", `all ${key}s`], ...[...new Set([...runs.items.map(read), query.get(key)])].filter(Boolean).sort().map(name => [name, name])]);
    return [
      strip(h1("Runs"), span("soft grow", link("/nodes", `${counted(up.length, "node")} up`), `, ${busy} of ${slots} slots busy, `, link("/runs?state=running,queued", `${counted(mesh.open_runs, "run")} open`)),
        fresh ? button(`${fresh} new`, () => { newest = null; refresh(); }) : null, h("a", { href: "#/submit", class: "button main", "data-key": "submit" }, "Submit a workflow")),
      warningsOf(mesh),
      mesh.calls.items.length ? h("ul", { class: "sheet calls", "data-key": "calls", "aria-label": "Calls of programs" }, mesh.calls.items.map(each => li("Calls of ", link("/nodes", each.function), `: ${callsOf(each)}`))) : null,
      strip(searchBox(query, "Search runs"),
        choice(query, "state", [["", "all states"], ["running,queued", "open"], ["completed", "completed"], ["failed,aborted,lost", "failed"], ["cancelled,stopped", "cancelled"]]),
        among("workflow", run => run.workflow), among("user", account),
        h("input", { type: "date", class: "filter", "aria-label": "Day", value: query.get("day") || "", onchange: filter("day") })),
      items.length ? h("div", { class: "sheet flat runs", "data-key": "runs" }, table(["State", "Workflow", "Arguments", "Tasks", "Started", "Took.number", "User", "What it does, or why it ended"], items.map(run => row(`/runs/${run.id}`, run.id,
        td("", stateOf(run)), td("name", link(`/runs/${run.id}`, run.name)), td("arguments mono", run.label),
        td("tight", h("progress", { class: run.state, max: run.counts.total || 1, value: run.counts.done, "aria-label": "Tasks done" }), ` ${run.counts.done}/${run.counts.total}`),
        td("tight", when(run.started_at || run.start_at || run.created_at)), td("number", lasted(run.started_at, run.ended_at)), td("tight", account(run)), td("text reason", [timeLeft(run), run.now?.text || run.summary, run.stopped_by && `stopped by ${run.stopped_by}`].filter(Boolean).join("; "))))))
        : h("div", { class: "sheet empty", "data-key": "none" }, query.size ? ["No run fits. ", link("/runs", "Show all")] : ["No run yet. Submit a workflow here, or in a terminal: ", command("meshflow submit simple")]),
      runs.older ? p(link(here({ before: runs.older }), "Older runs")) : null,
    ];
  },

  async run([id, dag, task], query) {
    const run = await ask(`runs/${part(id)}`), shown = Object.hasOwn(views, query.get("show")) ? query.get("show") : "overview";
    const chosen = dag && task ? { dag, task } : null;
    const [left, right] = await Promise.all([views[shown](run, query, chosen), (chosen ? taskPanel(run, chosen) : runPanel(run)).catch(error => sheet("Not shown", error.message))]);
    const act = (verb, onclick) => button(capital(verb), onclick, { title: `meshflow ${verb} ${short(run)}`, "data-key": verb === "resume" ? "pause" : verb });
    const hold = run.paused_at ? "resume" : "pause";
    return [
      strip(h1(run.name), h("span", { id: "state" }, stateOf(run)),
        span("soft grow", link(here({ show: "tasks", state: "", q: "", offset: "" }), `${run.work.done}/${run.work.total} tasks`), run.work.text && ` (${run.work.text})`, run.started_at ? [", ", lasted(run.started_at, run.ended_at), ", started ", when(run.started_at)] : [", submitted ", when(run.created_at)], timeLeft(run) && `, ${timeLeft(run)}`),
        kept ? null : span("actions", run.ended_at ? act("retry", () => retry(run)) : [act(hold, () => atOnce(`runs/${run.id}/${hold}`)), act("stop", () => end(run, "stop")), act("cancel", () => end(run, "cancel"))],
          h("a", { class: "button", href: `${api}/runs/${run.id}/report`, download: true, title: `meshflow report ${short(run)}` }, "Report"))),
      h("div", { class: "split", "data-key": run.id },
        block("sheet", h("nav", { class: "tabs", "aria-label": "Views of the run" }, Object.keys(views).map(name => h("a", { href: `#${here({ show: name === "overview" ? "" : name, file: "", line: "" })}`, "aria-current": name === shown && "page" }, name === "document" ? "Data store" : capital(name)))),
          h("div", { "data-key": shown }, left)),
        h("div", { class: "side", "data-key": `${dag}/${task}` }, !kept && run.forms.map(wait => sendForm(run, wait)), right)),
    ];
  },

  async nodes() {
    const [mesh, queues] = await Promise.all([ask("mesh"), ask("queues")]);
    const drain = node => confirmed(`Drain ${node.name}?`, [p("It finishes its tasks, takes no new ones, and then ends."), command(`meshflow stop ${quoted(node.name)}`)], () => ask(`nodes/${part(node.id)}/drain`, {}), "Drain the node");
    return [
      strip(h1("Nodes")),
      warningsOf(mesh),
      block("cards", mesh.nodes.items.map(node => h("section", { class: "sheet", "data-key": node.id },
        strip(h("b", {}, node.name), state(node.state), span("grow"), node.state === "alive" ? button("Drain", () => drain(node)) : null),
        block("slots", [...Array(node.running ? Math.max(node.slots, node.running.length) : 0)].map((_, slot) => {
          const busy = node.running[slot];
          if (!busy) return slot < node.busy_slots ? h("span", { class: "slot busy", title: "A task has several cpus" }, "in use") : span("slot", "free");
          const [, id, dag] = busy.run.match(/^([^/]*)\/?(.*)$/s), name = busy.is_call ? `calls of ${busy.task}` : titled(busy.task, busy.label);
          return h(busy.is_call ? "span" : "a", { class: "slot busy", href: !busy.is_call && `#/runs/${[id, dag, busy.task].map(part).join("/")}`, title: `${name}, for ${took(busy.running_s)}` }, name);
        })),
        fields([["Queues", node.queues.join(", ")], ["Host", node.host], ...Object.entries(node.resources).map(drawResource), node.time_left_s && ["Ends in", took(node.time_left_s)], ...node.running ? [["Version", node.version], ["Up", took(node.uptime_s)], ["Tasks done", node.done_count]] : [], node.store_error && ["Store", span("problem", node.store_error)]])))),
      mesh.pools.map(pool => [h2("Pool ", span("name", pool.id)),
        soft(`${capital(pool.state)}: ${pool.jobs.length} of at most ${counted(pool.max_jobs, "job")} of ${took(pool.time_s)}, for the ${pool.queues.length > 1 ? "queues" : "queue"} ${pool.queues.join(", ")}, submitted on ${pool.host}`),
        pool.jobs.length ? h("div", { class: "sheet flat", "data-key": `pool/${pool.id}` }, table(["Job", "State", "Id", "Reason"], pool.jobs.map(job => h("tr", { "data-key": job.name },
          td("", job.name), td("", job.state), td("", job.id), td("", job.reason))))) : null]),
      mesh.replication && [h2("Replicas of the store"), mesh.replication.may_lose_host ? soft(capital(mesh.replication.text)) : null,
        h("div", { class: "sheet flat", "data-key": "replicas" }, table(["Host", "State", "Vote", "Address"], mesh.replication.replicas.map(each => h("tr", { "data-key": each.address },
          td("", each.host), td(each.state === "silent" ? "problem" : "", each.state), td("", each.has_vote ? "yes" : "no"), td("mono", each.address)))))],
      h2("Queues"),
      block("sheet flat", table(["Queue", "Served by", "Waiting.number", "What waits"], queues.items.map(queue => h("tr", { "data-key": queue.id }, td("", queue.id),
        td("", [...queue.nodes, ...queue.pools.map(name => `pool ${name}`)].join(", ") || [span("problem", "no node "), command(`meshflow node --queues ${quoted(queue.id)}`)]), td("number", queue.waiting),
        td("", queue.runs.map(run => div(link(`/runs/${run.id}?show=tasks&state=queued`, run.name), muted(` ${run.count} waiting, for ${lasted(run.since)}`))),
          queue.calls.map(each => div(`calls of ${each.function}`, muted(` ${callsOf(each)}`)))))))),
    ];
  },

  async schedules() {
    const found = await ask("schedules");
    const turn = (each, verb) => button(capital(verb), () => atOnce(`schedules/${each.id}/${verb}`), { title: `meshflow schedule ${verb} ${short(each)}` });
    return [
      strip(h1("Schedules")),
      found.items.length ? block("sheet flat", table(["Workflow", "When", "Next run", "Last run.wide", "Arguments.wide", "Action.number"], found.items.map(each => h("tr", { "data-key": each.id },
        td("", link(`/runs?workflow=${part(each.workflow)}`, each.workflow)), td("mono", each.files ?? `${each.cron}  ${each.timezone}`), td("text", each.is_paused ? state("paused") : each.files || each.explanation.code === "limit_reached" ? why(each.explanation) : when(each.next_at)),
        td("wide", each.last_run ? link(`/runs/${each.last_run}`, state(each.last_state)) : "none yet"), td("wide text mono", written(each.arguments)), td("number", turn(each, each.is_paused ? "resume" : "pause"))))))
        : block("sheet empty", "Nothing is scheduled. ", command('meshflow schedule add "0 6 * * mon-fri" WORKFLOW')),
    ];
  },

  async submit([name]) {
    const found = await ask("workflows"), chosen = found.items.find(each => each.name === name);
    return [
      strip(h1(chosen ? `Submit ${chosen.name}` : "Submit a workflow")),
      chosen ? form(chosen) : block("sheet flat", table(["Workflow", "What it does", "Parameters.wide"], found.items.map(each => row(`/submit/${part(each.name)}`, each.name,
        td("name", link(`/submit/${part(each.name)}`, each.name)), td("", (each.help || "").split("\n")[0]), td("wide text mono", each.parameters.map(one => one.name).join(", ")))))),
      !chosen && (found.warnings || []).length ? h("ul", { class: "needs" }, found.warnings.map(each => li(each))) : null,
    ];
  },
};

function form(workflow) {
  const problem = errorLine(), same = h("span", {}), submit = h("button", { class: "main" }, "Submit");
  const inputs = workflow.parameters.map((each, place) => {
    const value = each.default === null || each.default === undefined ? "" : asText(each.default), own = { id: `field-${place}`, name: each.name, "data-was": value, required: each.required };
    return each.type === "bool" ? h("select", own, [...new Set([value, "true", "false"])].map(text => h("option", {}, text))) : h("input", { ...own, value });
  });
  const given = () => inputs.filter(each => each.value !== each.dataset.was).map(each => [each.name, each.value]);
  const oninput = () => same.replaceChildren(command(["meshflow", "submit", workflow.name, ...given().map(pair => pair.join("="))].map(quoted).join(" ")));
  const onsubmit = async event => {
    event.preventDefault();
    submit.disabled = true;
    try { go(`/runs/${(await ask("runs", { workflow: workflow.name, arguments: Object.fromEntries(given()) })).id}`); }
    catch (error) { problem.textContent = error.message; submit.disabled = false; }
  };
  oninput();
  return h("form", { class: "sheet", "data-key": workflow.name, onsubmit, oninput }, h("pre", { class: "soft" }, workflow.help || ""),
    workflow.parameters.map((each, place) => [h("label", { for: `field-${place}` }, each.name, " ", muted([each.type, each.help].filter(Boolean).join(": "))), inputs[place]]), p(submit, " ", same), problem);
}

// --- a run ---

const ofTask = (run, dag, task) => here({}, `/runs/${run.id}/${part(dag)}/${part(task)}`);
const madeBy = run => later(`runs/${run.id}/made`, `${run.counts.done} ${run.dags.map(dag => dag.states.failed)} ${run.state}`);
const unread = made => made.results.unread ? soft(`${counted(made.results.unread, "more task")} not read here.`, kept ? "" : " Choose a task to see what it has made.") : null;
const PAGE = 200;

const views = {
  async overview(run, _, chosen) {
    // The graph of a large run does not wait for its timeline.
    const graphs = await ask(`runs/${run.id}/graph`), path = `runs/${run.id}/slots`;
    const times = run.counts.total > 20000 ? later(path, `${run.counts.done} ${run.ended_at || Math.round(now() / 5000)}`) : await ask(path);
    let boxes = 0;
    const cpus = each => each.used_cpus === null ? each.asked_cpus > 1 ? `? of ${each.asked_cpus}` : "" : `${each.used_cpus.toFixed(1)} of ${each.asked_cpus}`;
    const memory = each => [each.peak_bytes ? size(each.peak_bytes) : each.asked_bytes && "?", each.asked_bytes && size(each.asked_bytes)].filter(Boolean).join(" of ");
    const use = (title, items, isAsked) => table([title, "Attempts.number", "Time.number", "Longest.number", "CPU time.number", ...isAsked ? ["CPUs used.number"] : [], "Memory used.number"], items.map(each => tr(td("name", each.id), td("number", each.attempts), td("number", took(each.busy_s)), td("number", took(each.longest_s)), td("number", took(each.cpu_s)),
      isAsked ? [td("number", cpus(each)), td("number", memory(each))] : td("number", each.peak_bytes ? size(each.peak_bytes) : ""))));
    return [
      div(graphs.items.map((graph, place) => {
        boxes += Math.max(graph.boxes.length, 10);
        return h("details", { "data-key": graph.name, open: !place || boxes <= 60 }, h("summary", {}, graph.name.replace(/:1$/, ""), " ", graphs.items.length > 1 ? state(graph.state) : null), drawGraph(run, graph, chosen));
      })),
      whenRead(times, slots => slots.items.length ? [h2("Timeline"), drawTimeline(run, slots), h2("Use of resources"), block("pair", use("Task", slots.by_task, true), use("Node", slots.by_node)), soft("The most that one attempt has used, of what it has asked for. Short attempts are not measured, nor those that ran into their timeout.")] : soft("No task has started.")),
    ];
  },

  async tasks(run, query, chosen) {
    const offset = kept ? 0 : Number(query.get("offset")) || 0, states = {};
    const found = await ask(`runs/${run.id}/tasks?${new URLSearchParams({ q: query.get("q") || "", shown_state: query.get("state") || "", offset, limit: PAGE })}`), last = offset + found.items.length;
    const mapped = found.items.filter(task => task.instances).length;  // These have rows, but count as their instances.
    if (query.get("state")) states[query.get("state")] = 0;
    for (const dag of run.dags) for (const [word, count] of Object.entries(dag.shown_states)) states[word] = (states[word] || 0) + count;
    return [
      strip(searchBox(query, "Search tasks"), choice(query, "state", [["", "all states"], ...Object.keys(states).sort().map(word => [word, `${word} (${states[word]})`])]), span("grow"),
        muted(found.total > found.items.length ? `${offset + 1} to ${last} of ` : "", found.total <= found.items.length ? counted(found.total - mapped, "task") : counted(found.total, found.mapped || mapped ? "row" : "task")),
        offset ? link(here({ offset: Math.max(0, offset - PAGE) }), "Previous") : null, last < found.total && !kept ? link(here({ offset: last }), "Next") : null),
      table(["State", "Task", "Attempts.number", "Node.wide", "Took.number wide", "Reason.wide"], found.items.map(task => make(row(ofTask(run, task.dag, task.name), task.id,
        td("", state(task.shown_state)), td("name", run.dags.length > 1 ? muted(`${task.dag}/`) : null, link(ofTask(run, task.dag, task.name), task.name), labelled(task.label)), td("number", !task.instances && task.attempt || ""), td("wide", task.node),
        td("number wide", task.state === "running" ? lasted(task.started_at) : took(task.duration_s)), td("wide text reason", task.summary)), { "aria-current": chosen?.dag === task.dag && chosen.task === task.name }, []))),
    ];
  },

  results: run => whenRead(madeBy(run), made => [
    made.results.items.map(each => h("section", { class: "made", "data-key": each.id }, h("h3", {}, each.are_calls ? "Calls" : link(ofTask(run, each.dag, each.task), run.dags.length > 1 ? `${each.dag}/` : "", each.task), downloadsOf(each)), drawResult(run, each))),
    made.results.items.length ? null : soft("No task has returned a result."), unread(made), runCommand("result", run)]),

  files: run => whenRead(madeBy(run), made => [drawNotebooks(made.notebooks), drawFiles(made.files), made.files.total || made.notebooks.items.length ? null : soft("No completed step has declared files as its outputs."), unread(made), runCommand("files", run)]),

  document: run => whenRead(madeBy(run), made => made.document.length ? made.document.map(drawPart)
    : soft("The data store holds what tasks save with store.set(). It is empty, or was removed when the run completed; submit with --keep-data to keep it.")),

  async code(run, query) {
    const found = await ask(`runs/${run.id}/code`), wanted = query.get("file") || "";
    const fitting = found.items.filter(each => `/${wanted}`.endsWith(`/${each.id}`)).sort((a, b) => b.id.length - a.id.length)[0];
    const shown = fitting || found.items.find(each => each.id === `${run.name}.py`) || found.items[0];
    return [
      h2("Made with"), fields(Object.entries(found.versions)), h2("Code that the run has used"),
      wanted && !fitting ? soft(`${wanted} was not submitted with the run.`) : null,
      shown ? [h("p", { class: "bar" }, found.items.map(each => each === shown ? h("b", {}, each.id) : link(here({ file: each.id, line: "" }), each.id))),
        shown.text === null ? soft(`${size(shown.size_bytes)}, not shown`) : h("pre", { class: "lines source", tabindex: 0, "data-key": shown.id }, shown.text.trimEnd().split("\n").map((text, place) => h("div", { class: fitting && place + 1 === Number(query.get("line")) ? "marked" : null }, text || " ")))]
        : soft("No files were submitted: the code is installed, or came from a notebook."),
    ];
  },
};

const MIN_SCALE = 0.8;  // Smaller text is hard to read.
const LETTER_WIDTH = 6.8;

// The width of the sheet with the graph, as `.split` in page.css sets it. That sheet may not exist yet.
const graphRoom = () => innerWidth <= 900 ? main.clientWidth - 58 : Math.min((main.clientWidth - 64) * 1.7 / 2.7, main.clientWidth - 384) - 34;

function drawBox(run, graph, chosen, box, [x, y, width, height]) {
  const { caption, shown_shares: shares } = box, name = box.count > 1 && !box.is_builtin && box.name.replace(/[\W_\d]+$/, "") || box.name, word = box.kept === box.count ? "kept" : box.shown_state;
  const title = `${name}: ${box.tooltip}`;
  const shortened = (text, room) => text.length * LETTER_WIDTH > room ? `${text.slice(0, Math.max(1, room / LETTER_WIDTH - 1))}…` : text;
  const isOneLine = height < 44;
  let left = 8;
  const content = box.is_builtin ? s("text", { class: `count ${word}`, x: width / 2, y: height / 2 + 4, "text-anchor": "middle" }, shortened(word === "failed" ? `✖ ${name}` : name, width)) : [
    s("text", { x: 8, y: 16 }, shortened(name, width - 16 - (isOneLine ? caption.length * LETTER_WIDTH : 0))),
    s("text", { class: `count ${word}`, ...isOneLine ? { x: width - 8, y: 16, "text-anchor": "end" } : { x: 8, y: 31 } }, caption),
    shares.map(([each, count]) => { const wide = (width - 16) * count / box.count; left += wide; return s("rect", { class: `s-${each}`, x: left - wide, y: height - 8, width: Math.max(wide, 2), height: 4 }); })];
  const address = box.count === 1 ? ofTask(run, graph.name, box.tasks[0]) : here({ show: "tasks", q: `${graph.name}/${name}`, state: "", offset: "" });
  return s("a", { class: box.is_builtin ? "box builtin" : "box", href: `#${address}`, transform: `translate(${x} ${y})`, "aria-current": chosen?.dag === graph.name && box.tasks.includes(chosen.task), "aria-label": title },
    s("title", {}, title), s("rect", { class: `back ${word}`, width, height, rx: box.is_builtin ? 9 : 6 }), content);
}

function drawGraph(run, graph, chosen) {
  const fitting = graph.layouts.find(each => each.width * MIN_SCALE <= graphRoom());
  const placed = fitting ?? graph.layouts[0], { width, height } = placed;
  const arrows = graph.arrows.map(([from, to], place) => s("path", { class: `arrow${graph.boxes[from].is_critical && graph.boxes[to].is_critical ? " decides" : ""}`, d: placed.arrows[place] }));
  const boxes = graph.boxes.map((box, place) => drawBox(run, graph, chosen, box, placed.boxes[place]));
  return block("drawing graph", s("svg", { width, height, viewBox: `0 0 ${width} ${height}`, class: fitting ? "fits" : null, role: "group", "aria-label": `Graph of ${graph.name}` }, arrows, boxes));
}

const KINDS = 8;

function drawTimeline(run, slots) {
  const all = slots.items.flatMap(slot => slot.bars), height = slots.items.length * 20;
  const start = Math.min(...all.map(each => Date.parse(each.start))), whole = Math.max(...all.map(each => Date.parse(each.end)), start + 1) - start;
  const share = (from, to) => `${(100 * (to - from) / whole).toFixed(3)}%`;
  // The kinds of task with the most time have colours, in the order of their first starts, which stays while a run goes on.
  const longest = slots.by_task.slice(0, KINDS).map(each => each.id);
  const kinds = [...new Set(all.filter(bar => ["succeeded", "running"].includes(bar.state)).toSorted((a, b) => Date.parse(a.start) - Date.parse(b.start)).map(each => each.stem))].filter(name => longest.includes(name));
  const paint = bar => ["succeeded", "running"].includes(bar.state) ? `kind-${kinds.indexOf(bar.stem) + 1}${bar.state === "running" ? " open" : ""}` : `s-${bar.state}`;
  const keys = new Map([...kinds.map((name, place) => [`kind-${place + 1}`, name]), ...all.map(bar => bar.state === "running" ? ["kind-0 open", "pale: running"] : [paint(bar), bar.state === "succeeded" ? kinds.includes(bar.stem) ? bar.stem : "others" : bar.state])]);
  const legend = h("ul", { class: "legend", "aria-label": "Colours of the timeline" }, [...keys].map(([own, name]) => li(s("svg", { width: 12, height: 12 }, s("rect", { class: own, width: 12, height: 12, rx: 2 })), name)));
  const bars = slots.items.map((slot, place) => s("g", {}, slot.bars.map(bar => {
    const from = Date.parse(bar.start), name = bar.count > 1 ? `${bar.count} attempts, from ${bar.task} on` : `${titled(bar.task, bar.label)}${bar.attempt > 1 ? ` (attempt ${bar.attempt})` : ""}`;
    return s("rect", { class: `span ${paint(bar)}${bar.is_critical ? " critical" : ""}`, x: share(start, from), y: place * 20 + 2, width: share(from, Math.max(Date.parse(bar.end), from + whole / 400)), height: 16, rx: 2, onclick: () => go(ofTask(run, bar.dag, bar.task)) },
      s("title", {}, `${name}: ${bar.state}, ${lasted(bar.start, bar.end)} on ${bar.node}`));
  })));
  const decisive = [...new Map(slots.critical.map(each => [`${each.dag}/${each.task}`, each])).values()];
  return [
    block("drawing timeline", div(slots.items.map((slot, place) => div(slots.items[place - 1]?.node === slot.node ? "\u00a0" : slot.node))),
      s("svg", { width: "100%", height: height + 20, role: "img", "aria-label": "Timeline; the view Tasks has the same as a table" },
        [0, 1, 2, 3, 4].map(step => [s("line", { x1: `${step * 25}%`, x2: `${step * 25}%`, y2: height + 4 }), s("text", { class: "count soft", x: `${step * 25}%`, y: height + 16, "text-anchor": step ? step < 4 ? "middle" : "end" : "start" }, step ? took(whole * step / 4000) : "0")]), bars)),
    legend,
    soft(`${counted(slots.total, "attempt")}, a row for each slot. `, decisive.length ? [all.some(each => each.count > 1) ? "Critical path: " : "Critical path, outlined: ", decisive.slice(0, 12).map((each, place) => [place ? " → " : "", link(ofTask(run, each.dag, each.task), each.task), each.label === decisive[place + 1]?.label ? null : labelled(each.label)]), decisive.length > 12 ? " …" : ""] : ""),
  ];
}

// The downloads of a part, with the picture as it is shown.
function filesOf(each) {
  const own = each.downloads || [], format = each.url?.match(/^data:image\/(\w+)/)?.[1].replace("jpeg", "jpg");
  if (!format || own.some(file => file.format === format)) return own;
  return [...own, { format, name: `${each.name || "picture"}.${format}`, url: each.url }];
}

// A first part without a name stands for the whole result, so the two share one row of downloads.
const wholeOf = result => result.parts.find((each, place) => !place && !each.name);
function downloadsOf(result) {
  const own = filesOf(wholeOf(result) || {});
  return downloads([...own, ...result.downloads.filter(each => !own.some(file => file.format === each.format))]);
}
const drawResult = (run, result) => result.parts.map(each => figure(each, each === wholeOf(result) ? null : downloads(filesOf(each)), each.tasks ? drawRows(run, result.dag, each) : contentOf(each)));
const drawPart = each => figure(each, downloads(filesOf(each)), contentOf(each));
const figure = (each, links, content) => h("figure", {}, each.name || links ? h("figcaption", {}, each.name, links) : null, content, each.caption && !each.tasks ? soft(each.caption) : null);
const values = (columns, rows) => h("div", { class: "values", tabindex: 0 }, h("table", {}, h("thead", {}, tr(columns.map(name => h("th", { scope: "col" }, name)))), h("tbody", {}, rows)));

const ROWS_IN_VIEW = 10;

function contentOf(each) {
  if (each.form === "picture") return h("img", { src: each.url, class: each.caption && "frame", alt: each.name || "A picture that the task has made" });
  if (each.form === "note") return soft(each.text);
  if (each.form !== "table") return h("pre", { class: { code: "lines", problem: "problem" }[each.form] }, each.text);
  return [each.columns.length ? values(each.columns, each.rows.map(cells => tr(cells.map(text => h("td", {}, text))))) : h("div", { class: "values", tabindex: 0 }, fields(each.rows)),
    each.total > each.rows.length ? soft(`the first ${each.rows.length} of ${counted(each.total, "row")}`) : each.total > ROWS_IN_VIEW ? soft(counted(each.total, "row")) : null];
}

const DIGITS = 6, VALUE_CHARS = 30, NAMED = 5;

// A column with shorter fractions, unless different values would look the same.
function rounded(texts) {
  const shorter = texts.map(text => /^-?\d{1,6}\.\d{7,}(e[-+]\d+)?$/.test(text) ? String(Number(Number(text).toPrecision(DIGITS))) : text);
  return new Set(shorter).size === new Set(texts).size ? shorter : texts;
}

// The table of a map. Failed rows come first, and an error stands in the place of the values.
function drawRows(run, dag, each) {
  const names = each.columns.slice(3).filter(name => name !== "error");
  const exact = names.map((_, column) => each.rows.map(cells => cells[3 + column] ?? ""));
  const isWide = exact.reduce((sum, texts) => sum + Math.max(...texts.map(text => text.length)), 0) > VALUE_CHARS;
  const shown = isWide ? exact.map(rounded) : exact, changed = names.filter((_, column) => String(shown[column]) !== String(exact[column]));
  const rows = each.rows.map(([task, input, word], place) => ({ task, input, word, place, error: each.errors[place] }));
  const failed = rows.filter(row => row.word === "failed"), unread = rows.find(row => row.word === "completed" && row.error);
  const valuesOf = ({ word, place, error }) => {
    if (!error) return shown.map((texts, column) => h("td", { title: exact[column][place] }, texts[place]));
    if (word === "completed") return h("td", { colspan: names.length || 1, class: "soft", title: error }, "missing, see below");
    return h("td", { colspan: names.length || 1, class: word === "failed" ? "error problem" : "error soft" }, error);
  };
  const lines = [...failed, ...rows.filter(row => row.word !== "failed")].map(row => h("tr", {},
    h("td", {}, link(ofTask(run, dag, each.tasks[row.place]), row.task)), td(isWide ? "text narrow" : "text", row.input), h("td", {}, state(row.word)), valuesOf(row)));
  const notes = [each.caption, failed.length && `failed: ${failed.slice(0, NAMED).map(row => row.task).join(", ")}${failed.length > NAMED ? ", …" : ""}`,
    each.total > rows.length && `${rows.length} are shown`, changed.length && `rounded to ${DIGITS} digits, but not in downloads: ${changed.join(", ")}`];
  return [values([...each.columns.slice(0, 3), ...!names.length && each.errors.some(Boolean) ? ["value"] : names], lines), soft(notes.filter(Boolean).join("; ")), unread ? soft(unread.error) : null];
}

const drawFiles = files => [files.items.map((file, place) => h("details", { class: "made", "data-key": `${file.task} ${file.id}`, open: place < 8 }, h("summary", {}, file.key, muted(` ${size(file.size_bytes)}, by ${file.task}`), downloads(file.downloads)),
  h("p", { class: "soft mono" }, file.id), file.parts.map(drawPart))), files.total > files.items.length ? soft(`the first ${files.items.length} of ${files.total} files`) : null];

const drawNotebooks = notebooks => notebooks.items.map((each, place) => h("details", { class: "made", "data-key": each.id, open: place < 3 },
  h("summary", {}, each.key, muted(` as executed by ${each.task} `), state(each.state), downloads(each.downloads)), each.parts.map(drawPart)));

// `task` is DAG/NAME; empty: all tasks. A report has only the lines that it shows.
function output(run, lines, task) {
  const text = () => lines.items.map(line => `${task ? "" : `${line.task} | `}${line.text}\n`).join("").toWellFormed();
  const url = kept ? `data:text/plain;charset=utf-8,${part(text())}` : `${api}/runs/${run.id}/logs.txt${task ? `?task=${part(task)}` : ""}`;
  return h("section", { class: "sheet", "data-key": "Output" }, h2("Output"), downloads(lines.total ? [{ format: "txt", name: `${run.name}-${short(run)}.txt`, url }] : []), printed(lines, !task));
}

function printed(lines, isAll) {
  if (!lines.items.length) return soft("Nothing was printed.");
  const first = lines.total - lines.items.length;
  return [h("pre", { class: "lines follows", tabindex: 0, "aria-label": "Output" }, lines.items.map((line, place) => h("div", { class: line.stream, "data-key": `line ${first + place}`, title: moment.format(new Date(line.at)) },
    span("from", isAll ? `${line.task} | ` : lines.items[0].attempt === lines.items.at(-1).attempt ? "" : `attempt ${line.attempt} | `), coloured(line.text), line.text ? null : " "))),
  first ? soft(`the last ${lines.items.length} of ${counted(lines.total, "line")}`) : null];
}

// A traceback, in which each place leads to its line of the code.
const traced = text => h("pre", { class: "lines" }, text.split(/(File "[^"\n]+", line \d+)/).map((piece, place) => {
  const [, file, line] = place % 2 ? piece.match(/"(.+)", line (\d+)/) : [];
  return file ? h("a", { href: `#${here({ show: "code", file, line })}`, title: file }, `File "${file.split("/").slice(file.endsWith("/__init__.py") ? -2 : -1).join("/")}", line ${line}`) : piece;
}));

// An error, and below it its traceback, without the last line if that says the same.
function failure({ summary: error = "", details }) {
  const lines = details ? details.trimEnd().split("\n") : [];
  if (lines.length && (error.includes(lines.at(-1)) || lines.at(-1).endsWith(error))) lines.pop();
  return [h("p", { class: "problem" }, error), lines.length ? traced(lines.join("\n")) : null];
}

// An explanation without the errors that stand below it.
const withoutError = (explanation, error, hasOthers) => error ? { ...explanation, text: explanation.text.split(`: ${error}`, hasOthers ? 1 : undefined).join("") } : explanation;
const debugging = (run, dag, task) => p(command(`meshflow debug ${short(run)} ${quoted(run.dags.length > 1 ? `${dag}/${task}` : task)}`));

async function runPanel(run) {
  const lines = await ask(`runs/${run.id}/logs?limit=300`), failed = run.first_failure;
  const count = run.work.failed, causes = run.explanation.because;
  return [
    sheet("Why", why({ ...withoutError(run.explanation, failed?.summary, count > 1), because: failed && run.ended_at ? causes.slice(1) : causes }),
      count > 1 ? p(link(here({ show: "tasks", state: "failed", q: "", offset: "" }), `All ${count} failed tasks`)) : null, runCommand("explain", run)),
    failed ? sheet("First failure", h("h3", {}, link(ofTask(run, failed.dag, failed.name), run.dags.length > 1 ? `${failed.dag}/` : "", failed.name), labelled(failed.label), labelled(failed.node && `on ${failed.node}`)),
      debugging(run, failed.dag, failed.name), failure(failed)) : null,
    Object.keys(run.arguments).length ? sheet("Arguments", fields(Object.entries(run.arguments).map(([name, value]) => [name, span("mono", asText(value))]))) : null,
    output(run, lines, ""),
    sheet("Run", fields([["Id", span("mono", run.id)], run.retry_of && ["Retry of", [kept ? run.retry_of : link(`/runs/${run.retry_of}`, run.retry_of.slice(0, 8)), `, ${counted(run.counts.reused, "result")} kept`]], ...[["User", run.user], ["Stopped by", run.stopped_by], ["Paused by", run.paused_by], ["Driven by", run.owner]].filter(pair => pair[1]), run.ended_at && ["Ended", when(run.ended_at)]])),
  ];
}

// Most tasks have none, so no wait is shown.
const notebookSheet = made => made?.notebooks?.items.length ? sheet("Notebook", drawNotebooks(made.notebooks)) : null;

async function taskPanel(run, { dag, task }) {
  const name = part(`${dag}/${task}`), [found, lines] = await Promise.all([ask(`runs/${run.id}/task?task=${name}`), ask(`runs/${run.id}/logs?task=${name}`)]);
  const own = () => later(`runs/${run.id}/made?task=${name}`, `${found.started_at} ${found.explanation.code} ${run.state} ${found.has_rows && run.counts.done}`);
  return [
    h("section", { class: "sheet" }, strip(h("h3", { class: "grow" }, task, labelled(found.label)), link(here({}, `/runs/${run.id}`), "Back to the run")), why(withoutError(found.explanation, found.attempts.at(-1)?.summary)),
      p(command(`meshflow explain ${quoted(`${short(run)}/${dag}/${task}`)}`)), found.explanation.code === "failed" ? debugging(run, dag, task) : null),
    found.explanation.processes.length ? sheet("Now", found.explanation.processes.map(each => [p(each.text), each.stack ? traced(each.stack) : null])) : null,
    found.attempts.length ? sheet("Attempts", found.attempts.map(each => block("attempt", state(each.event), muted(" ", [each.attempt && `attempt ${each.attempt}`, each.node && `on ${each.node}`, took(each.duration_s)].filter(Boolean).map(word => `${word}, `), when(each.at)), each.reason ? (each.event === "failed" ? failure(each) : traced(each.reason)) : null))) : null,
    ["failed", "retry_backoff", "ended_early"].includes(found.explanation.code) ? notebookSheet(own()) : null,
    output(run, lines, `${dag}/${task}`),
    found.has_rows || ["completed", "reused"].includes(found.explanation.code) ? sheet("Result", whenRead(own(), made => [made.results.items.map(each => [downloadsOf(each), drawResult(run, each)]), drawNotebooks(made.notebooks), drawFiles(made.files),
      made.results.items.length || made.files.total || made.notebooks.items.length ? null : soft(made.results.unread ? "It is not in the report." : "It has returned nothing.")])) : null,
  ];
}

// --- doing ---

function confirmed(title, content, action, text) {
  const problem = errorLine();
  const act = async event => { event.target.disabled = true; try { await action(); dialog.close(); refresh(); } catch (error) { problem.textContent = error.message; event.target.disabled = false; } };
  const close = button("Close", () => dialog.close());
  dialog.replaceChildren(h("h1", { id: "dialog-title" }, title), div(content), problem, strip(close, action ? button(text, act, { class: "main" }) : null));
  if (!dialog.open) dialog.showModal();
  close.focus();
}

const atOnce = (path, body = {}) => ask(path, body).then(refresh, error => confirmed("That did not work", p(error.message)));

const sendForm = (run, { id, name, label, about }) => h("form", { class: "sheet", "data-key": id ?? name, onsubmit(event) {
  event.preventDefault();
  atOnce(`runs/${run.id}/send`, { name, id, text: this.text.value });
  this.reset();
} }, h("label", {}, p(`Value for ${name} `, muted(label)), about && h("pre", {}, about), h("input", { name: "text", required: true, placeholder: "yes, no, a number, JSON or text" })), p(h("button", { class: "main" }, "Send"), " ", muted(id)));

function end(run, verb) {
  const says = verb === "stop" ? "Nothing new starts, and running tasks come to their end." : "Running tasks are killed.";
  confirmed(`${capital(verb)} ${run.name}?`, [run.user && p(`This run belongs to ${run.user}.`), p(says), command(`meshflow ${verb} ${short(run)}`)], () => ask(`runs/${run.id}/${verb}`, {}), `${capital(verb)} the run`);
}

async function retry(run) {
  confirmed(`Retry ${run.name}`, soft("Looking at what would run again…"));
  try {
    const plan = await ask(`runs/${run.id}/retry`, { dry_run: true }), again = plan.again;
    if (dialog.open) confirmed(`Retry ${run.name}?`, [p(`To run again: ${counted(again.length, "task")}. To keep: ${counted(plan.kept, "result")}.`), plan.note ? soft(plan.note) : null, h("ul", {}, again.slice(0, 12).map(each => li(`${each.task}: ${each.reason}`))), again.length > 12 ? soft(`and ${again.length - 12} more`) : null, command(`meshflow retry ${short(run)}`)],
      async () => go(`/runs/${(await ask(`runs/${run.id}/retry`, {})).id}`), "Run them again");
  } catch (error) { if (dialog.open) confirmed(`${run.name} cannot be retried`, p(error.message)); }
}

// --- going from place to place ---

let turn = 0, shownHash = "", listHash = "#/runs", tick;
const currentHash = () => location.hash.startsWith("#/") ? location.hash : kept ? `#/runs/${kept.run}` : "#/runs";
const pathOf = hash => hash.slice(2).split("?")[0].split("/");

function go(address) {
  history.pushState(null, "", `#${address}`);
  refresh();
}

let looking;  // The latest look, which news must not start again.
function refresh() { answers.clear(); return looking = look(); }

async function look() {
  const own = ++turn, hash = currentHash(), names = pathOf(hash), began = performance.now();
  const place = names[0] === "runs" && names[1] ? "run" : ["nodes", "schedules", "submit"].includes(names[0]) ? names[0] : "runs";
  const isOther = String(pathOf(shownHash).slice(0, 2)) !== String(names.slice(0, 2));
  if (place === "runs") listHash = hash;
  if (place === "submit" && shownHash === hash) return isListening && found();  // A form keeps what was typed.
  for (const each of document.querySelectorAll("header nav a")) each.setAttribute("aria-current", each.hash === `#/${names[0]}` && "page");
  const late = setTimeout(() => { if (own === turn && isOther) { shownHash = ""; main.replaceChildren(h("p", { class: "empty" }, "One moment…")); } }, 400);
  let content, problem;
  try { content = await places[place](names.slice(1).map(decodeURIComponent), new URLSearchParams(hash.split("?")[1])); }
  catch (error) { problem = error; content = block("sheet empty", h1(error.message), error.hint ? p(error.hint) : null); }
  clearTimeout(late);
  if (own !== turn) return;
  // Times grow older, and nodes come and go, without any news.
  clearTimeout(tick);
  if (!kept) tick = setTimeout(change, Math.max(place === "nodes" || problem?.isAway ? 2000 : 5000, 10 * (performance.now() - began)));
  if (problem?.isAway) { lost(problem.message); if (!isOther) return; } else if (isListening) found();
  show(div(content), isOther, hash !== shownHash);
  shownHash = problem ? "" : hash;
}

function show(content, isOther, hasMoved) {
  const isAtEnd = box => box.scrollHeight - box.scrollTop - box.clientHeight < 8;
  const read = [...main.querySelectorAll(".follows")].filter(box => !isAtEnd(box)), side = main.querySelector(".side");
  if (isOther) { main.replaceChildren(...content.childNodes); scrollTo(0, 0); if (shownHash) main.focus({ preventScroll: true }); } else patch(main, content);
  for (const box of main.querySelectorAll(".follows")) if (!read.includes(box)) box.scrollTop = box.scrollHeight;
  if (hasMoved && side && !side.isConnected && !isOther) main.querySelector(".side").firstChild.scrollIntoView({ block: "nearest" });
  if (hasMoved) main.querySelector(".marked")?.scrollIntoView({ block: "center" });
  const title = [main.querySelector("h1")?.textContent, document.getElementById("state")?.textContent].filter(Boolean).join(": ");
  if (document.title !== `${title} – MeshFlow`) announce(title);
  document.title = `${title} – MeshFlow`;
}

// --- news ---

let lostAt = null, isChanging = false, hasChanged = false, isListening = true;
const connection = document.getElementById("connection");

function lost(text) {
  lostAt ??= new Date();
  const said = `${text.split(";")[0]}, since ${lostAt.toLocaleTimeString()}`;
  if (connection.textContent !== said) connection.textContent = said;
  main.classList.add("old");
}
function found() { lostAt = null; connection.textContent = ""; main.classList.remove("old"); }

// One look at a time, and after a slow one a longer rest: a large run changes all the time.
async function change() {
  hasChanged = true;
  if (isChanging) return;
  isChanging = true;
  while (hasChanged && !document.hidden) {
    await looking.catch(() => {});
    hasChanged = false;
    const began = performance.now();
    await refresh();
    await new Promise(resolve => setTimeout(resolve, Math.min(5000, Math.max(700, 3 * (performance.now() - began)))));
  }
  isChanging = false;
}

// A browser has only six connections for a server, so hidden pages give theirs up.
let source;
function listen() {
  source?.close();
  if (document.hidden) return;
  source = new EventSource(`${api}/events`);
  source.onopen = () => { isListening = true; setTimeout(change, lostAt ? 0 : 500); };  // Something may have changed before.
  source.onerror = () => { isListening = false; lost("connection lost"); if (source.readyState === EventSource.CLOSED) setTimeout(listen, 2000); };
  source.onmessage = message => {
    const news = JSON.parse(message.data), [place, run] = pathOf(currentHash());
    if (news.problem) lost(`the mesh does not answer: ${news.problem}`);
    else if (lostAt || place !== "runs" || !run || news.runs.includes(main.querySelector(".split")?.dataset.key)) change();
  };
}

document.addEventListener("keydown", event => {
  if (event.ctrlKey || event.metaKey || event.altKey || dialog.open) return;
  if (event.target.matches("input, select, textarea")) {
    if (event.key === "Escape" || (event.key === "Enter" && event.target.id === "search")) { event.preventDefault(); main.focus({ preventScroll: true }); }
    return;
  }
  const rows = [...main.querySelectorAll("tr[tabindex], .box")], at = rows.indexOf(document.activeElement), names = pathOf(currentHash());
  if (event.key === "/") { document.getElementById("search")?.focus(); event.preventDefault(); }
  else if (event.key === "j") rows[Math.min(rows.length - 1, at + 1)]?.focus();
  else if (event.key === "k") rows[Math.max(0, at - 1)]?.focus();
  else if (event.key === "Enter" && event.target.matches("tr")) event.target.click();
  else if (event.key === "Escape" && names.length > 2) go(here({}, `/runs/${names[1]}`));
  else if (event.key === "Escape" && names.length > 1 && !kept) go(names[0] === "runs" ? listHash.slice(1) : `/${names[0]}`);
  else if (event.key === "?") keys();
});
const keys = () => confirmed("Keys", fields([["/", "search"], ["j  k", "next and previous row or box"], ["Enter", "open"], ["Esc", "back"], ["?", "this list"]]));
document.getElementById("keys").onclick = keys;
document.querySelector(".skip").onclick = event => { event.preventDefault(); main.focus(); };
window.addEventListener("hashchange", refresh);
let resizing;
window.addEventListener("resize", () => {
  clearTimeout(resizing);
  if (main.querySelector(".graph")) resizing = setTimeout(() => { looking = look(); }, 100);
});
if (location.search.includes("token=")) history.replaceState(null, "", location.pathname + location.hash);  // A cookie has it now.
refresh();
if (kept) {
  document.querySelector("header nav").replaceChildren(muted("Report of ", when(kept.at), `, by version ${kept.version}`));
  document.querySelector(".brand").href = `#/runs/${kept.run}`;
} else { listen(); document.addEventListener("visibilitychange", listen); }
