// The overview: totals, health, plots and nodes.

import { post, stream } from "../api.js";
import { Chart } from "../chart.js";
import { ask, attempt, inform } from "../dialogs.js";
import { h } from "../dom.js";
import { bytes, count, duration, number, percent, sentence } from "../format.js";
import { Panel, live, poll } from "../live.js";
import { badge, button, card, choice, heading, meter, notice, problem, stat, table } from "../widgets.js";

/** The fewest slots that a plot shows. With the shortest step, its four labels then differ by a minute. */
const minSlots = 19;

/** @param {import("../app.js").Context} context */
export function overviewPage({ session, signal }) {
  const [members, cpus, memory, jobs, space] = [new Panel("stat"), new Panel("stat"), new Panel("stat"), new Panel("stat"), new Panel("stat")];
  const nodes = new Panel();
  /** @param {Panel} panel @param {string} label @returns {(error: import("../api.js").Failure) => void} */
  const unknown = (panel, label) => (error) => (error.status === 0 ? panel.fail(error) : panel.show(stat(label, "–", "not available")));

  const refresh = poll(signal, () => "nodes", 2000, (/** @type {Member[]} */ all) => {
    const up = all.filter((m) => m.alive);
    const measured = up.filter((m) => m.cpu_used !== undefined);
    const [cpuTotal, cpuUsed] = [sum(measured, (m) => m.cpus), sum(measured, (m) => m.cpus * (m.cpu_used ?? 0))];
    const [memoryTotal, memoryUsed] = [sum(measured, (m) => m.memory_total ?? 0), sum(measured, (m) => m.memory_used ?? 0)];
    members.show(stat("Nodes up", `${up.length} of ${all.length}`, up.length < all.length ? badge(`${all.length - up.length} down`, "error") : "all answer"));
    cpus.show(stat("CPU", percent(cpuUsed / cpuTotal || 0), meter(cpuUsed / cpuTotal || 0, `of ${count(cpuTotal, "CPU")}`)));
    memory.show(stat("Memory", bytes(memoryUsed), meter(memoryUsed / memoryTotal || 0, `of ${bytes(memoryTotal)}`, true)));
    nodes.show(nodeTable(all, session, refresh));
  }, (error) => {
    unknown(members, "Nodes up")(error);
    unknown(cpus, "CPU")(error);
    unknown(memory, "Memory")(error);
    nodes.fail(error);
  });
  poll(signal, () => "jobs", 5000, (/** @type {JobPage} */ page) => {
    jobs.show(stat("Jobs running", number(page.running), h("a", { href: "#/jobs?phase=waiting" }, `${number(page.waiting)} waiting`)));
  }, unknown(jobs, "Jobs running"));
  poll(signal, () => "capacity", 30_000, (/** @type {Capacity} */ c) => {
    space.show(stat("Storage", bytes(c.used_bytes), meter(c.used_bytes / (c.used_bytes + c.free_bytes) || 0, `${bytes(c.free_bytes)} free`, true)));
  }, unknown(space, "Storage"));

  return [
    heading("Overview"),
    h("div", { class: "stats" }, [members, jobs, cpus, memory, space].map((panel) => panel.element)),
    h("section", { class: "card", "aria-label": "Health" }, live(signal, () => "health", 2000, conditions).element),
    card("Nodes", nodes.element),
    plots(signal),
  ];
}

/** @param {Member[]} members @param {(member: Member) => number} value */
function sum(members, value) {
  return members.reduce((total, m) => total + value(m), 0);
}

/** @param {Health} health */
function conditions(health) {
  const healthy = health.conditions.every((c) => c.severity === "info");
  // One failure often causes the same condition in every volume.
  const groups = Map.groupBy(health.conditions, (c) => `${c.code} ${c.remedy}`);
  return [
    healthy && notice("ok", "The cluster is healthy."),
    [...groups.values()].map(([first, ...rest]) => first && notice(first.severity, first.text, first.remedy,
      rest.length > 0 && h("details", {}, h("summary", {}, `${rest.length} more like this`), rest.map((c) => h("p", {}, sentence(c.text)))))),
  ];
}

/** @param {AbortSignal} signal */
function plots(signal) {
  const charts = [
    { metric: "load", title: "Load per CPU", chart: new Chart("Load per CPU", number, 1) },
    { metric: "price", title: "Price of one more job", chart: new Chart("Price", number, 0.1) },
    { metric: "cpu", title: "CPU in use", chart: new Chart("CPU in use", percent, 1) },
    { metric: "memory", title: "Memory in use", chart: new Chart("Memory in use", percent, 0.1) },
  ];
  const grid = h("div", { class: "charts" }, charts.map(({ title, chart }) => h("figure", {}, h("figcaption", {}, title), chart.element)));
  let span = "15m";
  const refresh = poll(signal, () => `history?span=${span}`, 5000, (/** @type {Plot} */ plot) => {
    grid.classList.remove("stale");
    // A history that is shorter than the span gets the whole width.
    const firsts = plot.series.map((s) => s.values.load?.findIndex((v) => v !== null) ?? 0);
    const skip = Math.max(0, Math.min(plot.slots - minSlots, ...firsts));
    for (const { metric, chart } of charts) {
      const lines = plot.series.map((s) => ({ name: s.node, color: Number(s.node.slice(1)) - 1, values: s.values[metric]?.slice(skip) ?? [] }));
      chart.update({ start: plot.start + skip * plot.step, step: plot.step, slots: plot.slots - skip, lines });
    }
  }, () => grid.classList.add("stale"));
  return card("Load and prices", grid, choice("Time span", { "15m": "15 min", "3h": "3 hours", "24h": "24 hours" }, span, (value) => {
    span = value;
    refresh();
  }));
}

/** @param {Member} m */
function status(m) {
  if (m.power) return badge(m.power, "neutral");
  if (!m.alive) return badge(m.silent_seconds ? `down ${duration(m.silent_seconds)}` : "down", "error");
  if (m.drained) return badge("drained", "warning");
  if (m.reserved) return badge("reserved", "neutral");
  return m.state === "member" ? badge("up", "good") : badge(m.state, "busy");
}

/** @param {Member[]} members @param {Session} session @param {() => void} refresh */
function nodeTable(members, session, refresh) {
  /** @param {Member} m */
  const actions = (m) => session.root && m.role === "store" && (m.drained
    ? button("Undrain", () => attempt(() => post(`nodes/id:${m.id}/undrain`)).then(refresh), "small")
    : button("Drain", () => drain(m).then(refresh), "small"));
  return table(members, (m) => m.id, [
    ["Node", (m) => [h("strong", {}, m.id), m.hostname !== m.id && ` ${m.hostname}`, h("small", {}, m.addr)]],
    ["Status", status],
    ["Role", (m) => (m.guest ? "compute-only" : m.role === "store" ? "storage" : m.role), "wide"],
    ["CPU", (m) => m.cpu_used !== undefined && meter(m.cpu_used, `${percent(m.cpu_used)} of ${count(m.cpus, "CPU")}`), "wide"],
    ["Memory", (m) => m.memory_total !== undefined && meter((m.memory_used ?? 0) / m.memory_total, `${bytes(m.memory_used ?? 0)} of ${bytes(m.memory_total)}`, true), "wide"],
    ["Load", (m) => m.alive && m.role === "store" && m.load_per_cpu.toFixed(2), "number"],
    ["Price", (m) => m.price?.toFixed(2), "number wide"],
    ["Jobs", (m) => m.alive && m.role === "store" && number(m.jobs), "number wide"],
    ["Uptime", (m) => m.uptime_seconds !== undefined && duration(m.uptime_seconds), "number wide"],
    ["Actions", actions, "buttons"],
  ]);
}

/** @param {Member} m */
async function drain(m) {
  const content = h("p", {}, `${m.id} accepts no new jobs until you undrain it, and its jobs move to other nodes. Jobs that cannot move run on. The node still stores files.`);
  if (!await ask({ title: `Drain ${m.id}?`, content, verb: "Drain", danger: true })) return;
  const log = h("pre", { class: "transcript", role: "log" });
  const hint = h("p", {}, "If you stop waiting, the node stays drained, but its remaining jobs may stay on it.");
  const dialog = inform(`Draining ${m.id}`, [log, hint], "Stop waiting");
  try {
    await stream("POST", `nodes/id:${m.id}/drain`, dialog.closed, (/** @type {Outcome} */ line) => log.append(`${line.text}\n`));
    hint.remove();
  } catch (error) {
    hint.replaceWith(problem(error));
  }
  dialog.closer.textContent = "Close";
}
