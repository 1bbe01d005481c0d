// One job: its facts and actions, why it runs or waits, and its output.

import { get, post } from "../api.js";
import { ask, attempt, encoded, field } from "../dialogs.js";
import { h, render } from "../dom.js";
import { amount, bytes, duration, time, visible } from "../format.js";
import { Panel, poll } from "../live.js";
import { button, card, empty, heading, notice } from "../widgets.js";
import { stateBadge } from "./jobs.js";
import { outputView } from "./output.js";
import { whyPanel } from "./why.js";

/** @param {import("../app.js").Context} context */
export function jobPage({ session, signal, path }) {
  const id = encodeURIComponent(path.slice(1));
  const title = h("span", { class: "title" }, `Job ${id}`);
  const actions = h("div", { class: "actions" });
  const facts = new Panel();
  const whyCard = card("Why", undefined);
  const output = h("div");
  const rest = h("div", { class: "stack", hidden: true }, whyCard, card("Output", output));
  /** @type {ReturnType<typeof whyPanel> | undefined} */
  let why;
  let following = false;

  const refresh = poll(signal, () => `jobs/${id}`, 2000, (/** @type {Job} */ job) => {
    rest.hidden = false;
    render(title, `Job ${job.label}`, h("span", { class: "name" }, visible(job.name)), stateBadge(job));
    render(actions, (job.mine || session.admin) && buttons(job, refresh));
    render(whyCard.querySelector("h2") ?? whyCard, { waiting: "Why it waits", running: "Why it runs there", ended: "Why it ran there" }[job.phase]);
    facts.show([job.at_risk && notice("warning", `Its deadline is at risk: ${job.at_risk}`), factList(job)]);
    if (!why) {
      why = whyPanel(job, signal);
      whyCard.append(why.element);
    }
    why.update(job);

    if (following) return;
    if (isArray(job)) render(output, empty("jobs", "Each task has its own output", taskLinks(job)));
    else if (job.phase === "waiting") render(output, empty("jobs", "The output appears here when the job starts"));
    else {
      following = true;
      output.replaceChildren(outputView(job, signal));
    }
  }, (error) => {
    facts.fail(error);
    render(actions);
  });
  return [h("a", { class: "back", href: "#/jobs" }, "‹ All jobs"), heading(title, actions), h("section", { class: "card" }, facts.element), rest];
}

/** @param {Job} job */
function isArray(job) {
  return job.array === job.id;
}

/** @param {Job} job */
function taskLinks(job) {
  return [h("a", { href: `#/jobs?q=${job.array}_` }, "Active tasks"), " · ", h("a", { href: `#/jobs?phase=ended&q=${job.array}_` }, "Ended tasks")];
}

/** @param {Job} job */
function factList(job) {
  const waits = job.phase === "waiting";
  /** @type {[string, import("../dom.js").Child][]} */
  const facts = [
    ["User", job.user],
    ["Node", job.nodes?.join(", ")],
    ["Request", job.request && amount(job.request) + ((job.node_count ?? 1) > 1 ? ` on each of ${job.node_count} nodes` : "")],
    ["Array", job.array !== undefined && !isArray(job) && h("a", { href: `#/jobs/${job.array}` }, job.array)],
    ["Submitted", time(job.submitted)],
    ["Started", !waits && time(job.start)],
    ["Ended", time(job.end)],
    ["Run time", !waits && !isArray(job) && duration(job.elapsed)],
    ["Time limit", job.time_limit !== undefined && duration(job.time_limit)],
    ["Deadline", time(job.deadline)],
    ["CPU time", job.cpu_seconds !== undefined && duration(job.cpu_seconds)],
    [job.phase === "ended" ? "Peak memory" : "Memory", job.memory !== undefined && bytes(job.memory)],
    ["Moves", job.moves?.toString()],
    ["Exit code", job.exit_code?.toString()],
    ["Note", !waits && job.text],
    ["Directory", visible(job.cwd)],
  ];
  return h("dl", { class: "facts" },
    facts.map(([name, value]) => value && h("div", {}, h("dt", {}, name), h("dd", {}, value))),
    h("div", { class: "full" }, h("dt", {}, "Command"), h("dd", {}, h("code", {}, job.command))));
}

/** @param {Job} job @param {() => void} refresh */
function buttons(job, refresh) {
  /** @param {string} label @param {() => Promise<unknown>} action */
  const action = (label, action, kind = "") => h("span", { "data-key": label }, button(label, () => action().then(refresh), kind));
  /** @param {string} verb */
  const change = (verb) => () => attempt(() => post(`jobs/${job.id}/${verb}`));
  return [
    job.queued && job.phase === "waiting" && (job.state === "held" ? action("Release", change("release"), "primary") : action("Hold", change("hold"))),
    job.phase === "running" && !isArray(job) && action("Migrate", () => migrate(job)),
    job.phase !== "ended" && action("Kill", () => kill(job), "danger"),
  ];
}

/** @param {Job} job */
function kill(job) {
  const effect = isArray(job) ? "This cancels every task of the array, including those that are running."
    : job.phase === "waiting" ? "The job leaves the queue and will not run." : "The job gets the signal TERM. It may lose unsaved work.";
  return ask({
    title: `Kill job ${job.label}?`, verb: "Kill", danger: true,
    content: [
      h("p", {}, h("strong", {}, visible(job.name)), ` of ${job.user}. ${effect}`),
      job.phase === "running" && h("label", { class: "check" }, h("input", { type: "checkbox", name: "force" }), "Send KILL, which it cannot ignore"),
    ],
    action: (form) => post(`jobs/${job.id}/kill?force=${form.has("force")}`),
  });
}

/** @param {Job} job */
function migrate(job) {
  const select = h("select", { name: "to" }, h("option", { value: "" }, "The cheapest other node"));
  attempt(async () => {
    /** @type {Member[]} */
    const members = await get("nodes");
    const targets = members.filter((m) => m.alive && m.role === "store" && !m.drained && !job.nodes?.some((n) => n === m.id || n === m.hostname));
    select.append(...targets.map((m) => h("option", { value: `id:${m.id}` }, m.id === m.hostname ? m.id : `${m.id} (${m.hostname})`)));
  });
  return ask({
    title: `Migrate job ${job.label}`, verb: "Migrate",
    content: [h("p", {}, "The job pauses briefly, and then continues on the other node."), field("Destination", select)],
    action: (form) => post(`jobs/${job.id}/migrate?to=${encoded(form, "to")}`),
  });
}
