// The parts of the web page that are specific to kvstore.
document.head.append(element("style", `
.meter { height: 6px; margin: 8px 0 6px; border-radius: 3px; background: var(--line); overflow: hidden }
.meter div { height: 100% }
td.command { width: 100%; min-width: 260px; white-space: normal; word-break: break-all; font: 13px/1.5 ui-monospace, monospace }
#slow-note { margin: 8px 0 0; color: var(--soft); font-size: 13px; overflow-wrap: anywhere }
@media (max-width: 700px) {
  #slow thead { display: none }
  #slow tr { display: flex; flex-wrap: wrap; gap: 2px 12px; padding: 10px 12px; border-bottom: 1px solid var(--line) }
  #slow tr:last-child { border-bottom: 0 }
  #slow td { padding: 0; border: 0; white-space: normal }
  #slow td:nth-child(2)::before { content: "node " }
}`));
document.querySelector("main").append(element("h2", "Slow log"),
  element("div", element("table", [], { id: "slow" }), { class: "scroll" }), element("p", [], { id: "slow-note", hidden: "" }));

const charts = (history) => {
  const total = (field) => history.map((load) => load[field]);
  const latency = history.map((load) => load.p99_micros / 1000 || null);
  const hitRate = history.map(({ hits, misses }) => hits + misses ? hits / (hits + misses) : null);
  return [chart("Reads per second", total("reads"), count, "--reads"), chart("Writes per second", total("writes"), count, "--writes"),
    chart("Hit rate", hitRate, percent, "--good", 1), chart("Latency, 99th percentile", latency, millis, "--soft")];
};

const usageCards = ({ keys, expiring_keys, memory_bytes, memory_limit, evictable_keys, value_cache }, placement) => {
  const share = memory_bytes / memory_limit, pressure = evictable_keys ? 0 : share;
  const color = pressure >= 1 ? "--down" : pressure >= 0.9 ? "--warning" : "--reads";
  const bar = element("div", [], { style: `width: ${Math.min(share, 1) * 100}%; background: var(${color})` });
  const cards = [card(placement ? "Keys on this node" : "Keys", keys.toLocaleString(), element("p", `${expiring_keys.toLocaleString()} with a TTL`)),
    memory_limit ? card("Memory", `${bytes(memory_bytes)} of ${bytes(memory_limit)}`, element("div", bar, { class: "meter" }),
      element("p", `${percent(share)} of the limit`)) : card("Memory", bytes(memory_bytes), element("p", "no limit is set"))];
  if (!value_cache) return cards;
  const { resident_bytes, capacity_bytes, disk_bytes, miss_rate } = value_cache;
  return [...cards, card("Values in memory", `${bytes(resident_bytes)} of ${bytes(capacity_bytes)}`,
    element("p", `${bytes(disk_bytes)} on disk; ${percent(miss_rate)} of lookups go to disk`))];
};

// An argument is quoted if it is empty, or has spaces, quotes or invisible characters.
const quoted = (arg) => /^[^\s"\p{C}]+$/u.test(arg) ? arg
  : `"${arg.replaceAll('"', '\\"').replace(/\p{C}/gu, (hidden) => `\\u{${hidden.codePointAt(0).toString(16)}}`)}"`;
const showSlowLog = ({ entries, missing }) => {
  const titles = row(["Time", "Node", number("Duration", "th"), "Client", "Command"], "th");
  const rows = entries.map(({ at, node, micros, client, client_name, args }) => row([new Date(at * 1000).toLocaleString(), String(node),
    number(millis(micros / 1000)), client_name || client, element("td", args.map(quoted).join(" "), { class: "command" })]));
  byId("slow").replaceChildren(...rows.length ? [element("thead", titles), element("tbody", rows)] : [element("tbody", row(["no slow commands"]))]);
  byId("slow-note").textContent = missing.map(({ id, error }) => `Node ${id} is not included: ${error}.`).join(" ");
  byId("slow-note").hidden = !missing.length;
};
const refreshSlowLog = async () => {
  try {
    const answer = await fetch("slowlog", { signal: AbortSignal.timeout(8000) });
    if (!answer.ok) throw new Error((await answer.text()).trim() || `HTTP ${answer.status}`);
    showSlowLog(await answer.json());
  } catch (error) {
    byId("slow").replaceChildren(element("tbody", row([`not available: ${error.message}`])));
    byId("slow-note").hidden = true;
  }
  setTimeout(refreshSlowLog, document.hidden ? 30000 : 5000);
};
refreshSlowLog();
