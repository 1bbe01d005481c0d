// Draws why a job waits, or why it was placed on its node.

import { h } from "../dom.js";
import { bytes, count, number, percent, time } from "../format.js";
import { Panel, poll } from "../live.js";
import { badge, color, legendKey, notice } from "../widgets.js";

/** The stages that a waiting job passes, and the reasons that stop it at each. */
const stages = [
  { title: "Eligible", hint: "holds, dependencies, limits", reasons: ["held", "dependency", "begin-time", "array-limit", "user-limit"] },
  { title: "Its turn", hint: "priority, fair share", reasons: ["priority", "reserved"] },
  { title: "Room", hint: "free CPUs and memory", reasons: ["resources", "nodes-down", "preempted"] },
  { title: "Start", hint: "on its node", reasons: ["starting"] },
];

/**
 * Returns an element that explains a job, and a function to call whenever the job has been read again.
 * @param {Job} job @param {AbortSignal} signal
 */
export function whyPanel(job, signal) {
  const panel = new Panel();
  /** @type {Why | undefined} */
  let why;
  let explanation = "";
  const draw = () => why && panel.show(view(job, why, explanation));
  /** @param {string} text */
  function explain(text) {
    explanation = text;
    draw();
  }
  const refreshPicture = poll(signal, () => `jobs/${job.id}/why`, 5000, (/** @type {Why} */ data) => {
    why = data;
    draw();
  }, (error) => panel.fail(error));
  // The explanation is expensive, so it is read again only rarely, or when the job changes.
  const refreshText = poll(signal, () => `jobs/${job.id}/explanation`, 300_000, (/** @type {Outcome} */ data) => explain(data.text),
    (error) => explain(`The explanation is not available: ${error.message}.`));
  /** @param {Job} j */
  const situation = (j) => [j.state, j.reason, j.text, j.nodes].join();
  /** @param {Job} latest */
  function update(latest) {
    const changed = situation(latest) !== situation(job);
    job = latest;
    if (!changed) return;
    refreshPicture();
    refreshText();
  }
  return { element: panel.element, update };
}

/** @param {Job} job @param {Why} why @param {string} explanation */
function view(job, why, explanation) {
  const candidates = why.placement?.candidates;
  const picture = job.phase === "waiting" && job.reason ? waiting(job, why.nodes ?? [])
    : candidates?.length ? prices(candidates, why.placement?.chosen, job, explanation) : undefined;
  const text = h("pre", { class: "transcript" }, explanation || "Loading…");
  return h("div", { class: "why" }, picture ? [...picture, h("details", {}, h("summary", {}, "Full explanation"), text)] : text);
}

/** @param {Job} job @param {QueueNode[]} nodes */
function waiting(job, nodes) {
  const at = stages.findIndex((stage) => stage.reasons.includes(job.reason ?? ""));
  return [
    h("ol", { class: "stages" }, stages.map((stage, i) => h("li", { class: i < at && "before", "aria-current": i === at && "step" },
      h("strong", {}, stage.title), h("small", {}, i === at ? job.reason?.replace("-", " ") : stage.hint)))),
    h("p", { class: "verdict" }, job.text ? `Job ${job.label} ${job.text}.` : "", job.start && job.reason !== "starting" && ` It will probably start at ${time(job.start)}.`),
    job.after && h("p", {}, "It depends on ", job.after.map((id, i) => [i > 0 && ", ", h("a", { href: `#/jobs/${id}` }, `job ${id}`)]), "."),
    job.advice && notice("info", `Advice: ${job.advice}`),
    room(nodes, job),
  ];
}

/** Shows, for each node and each resource that the job requests, how much is allocated. @param {QueueNode[]} nodes @param {Job} job */
function room(nodes, job) {
  const { request } = job;
  if (!request || nodes.length === 0) return undefined;
  /** @type {{of: (a: Amount) => number, format: (n: number) => string}[]} */
  const resources = [
    { of: (a) => a.cpus, format: (n) => count(n, "CPU") },
    { of: (a) => a.memory, format: bytes },
    ...Object.keys(request.resources ?? {}).map((name) => ({ of: (/** @type {Amount} */ a) => a.resources?.[name] ?? 0, format: (/** @type {number} */ n) => `${n} ${name}` })),
  ];
  const rows = nodes.map((node) => {
    const needs = resources.filter((r) => r.of(request) > 0).map(({ of, format }) => {
      const free = Math.max(0, of(node.capacity) - of(node.allocated));
      const wanted = of(request);
      const missing = Math.max(0, wanted - free);
      const scale = Math.max(...nodes.map((n) => Math.max(of(n.capacity), of(n.allocated) + wanted))) || 1;
      /** @param {string} kind @param {number} size */
      const part = (kind, size) => size > 0 && h("i", { class: kind, style: `width:${100 * size / scale}%` });
      const bar = h("div", { class: "need" },
        h("div", { class: "parts", "aria-hidden": "true" }, part("others", of(node.allocated)), part("own", wanted - missing), part("missing", missing), part("free", free - wanted)),
        h("small", {}, `${format(free)} free of ${format(of(node.capacity))}`));
      return { bar, missing };
    });
    const verdict = node.status !== "up" ? badge(node.status, "neutral")
      : needs.some((n) => n.missing > 0) ? badge("no room", "error") : badge("has room", "good");
    return h("div", { class: "row" }, h("strong", {}, node.host), h("div", { class: "needs" }, needs.map((n) => n.bar)), h("div", {}, verdict));
  });
  /** @param {string} kind @param {string} label */
  const key = (kind, label) => h("span", { class: `key ${kind}` }, label);
  return h("div", { class: "rows" }, rows, h("div", { class: "legend" }, key("others", "Other jobs"), key("own", "This job"), key("missing", "Does not fit"), key("free", "Free")));
}

/**
 * Shows each node's price as a bar with one part for each resource.
 * @param {Candidate[]} candidates @param {string | undefined} chosen @param {Job} job @param {string} explanation
 */
function prices(candidates, chosen, job, explanation) {
  const conclusion = explanation.trim().split("\n\n").at(-1); // it says what decided
  const resources = [...new Set(candidates.flatMap((c) => c.prices.map((p) => p.resource)))];
  const scale = Math.max(...candidates.map((c) => (c.refused ? 0 : c.total))) || 1;
  const sorted = candidates.toSorted((a, b) => Number(Boolean(a.refused)) - Number(Boolean(b.refused)) || a.total - b.total);
  return [
    h("p", { class: "verdict" }, `When the job was placed, the nodes had these prices, and ${chosen} was chosen.`, job.moves !== undefined && ` It has moved ${count(job.moves, "time")}.`),
    h("div", { class: "rows" },
      sorted.map((c) => h("div", { class: "row" }, h("strong", {}, c.node),
        c.refused ? h("span", { class: "muted" }, c.refused) : h("div", { class: "need" },
          h("div", { class: "parts", "aria-hidden": "true" }, c.prices.map((p) => p.price > 0 && h("i", {
            style: `${color(resources.indexOf(p.resource))};width:${100 * p.price / scale}%`,
            title: `${p.resource}: ${number(p.price)} (${percent(p.price / c.total)})`,
          }))),
          h("small", {}, `price ${number(c.total)}`)),
        h("div", {}, c.refused ? badge("refused", "neutral") : c.node === chosen && badge("chosen", "good")))),
      h("div", { class: "legend" }, resources.map((resource, i) => legendKey(i, resource)))),
    h("p", { class: "muted" }, conclusion),
  ];
}
