// The list of jobs, both those of the queue and those of unum run.

import { h } from "../dom.js";
import { amount, count, duration, number, visible } from "../format.js";
import { live } from "../live.js";
import { badge, choice, empty, heading, notice, pager, table } from "../widgets.js";

/** The pause in typing after which the filter applies, in milliseconds. */
const typingPause = 200;

/** @param {import("../app.js").Context} context */
export function jobsPage({ signal, query }) {
  const list = live(signal, () => `jobs?${query}`, 2000, (/** @type {JobPage} */ page) => [
    page.notes?.map((note) => notice("warning", note)),
    page.total === 0 ? nothing(query) : [jobTable(page.jobs), pages(page)],
  ]);
  /** The URL keeps the filter, so that the Back button returns to it. @param {string} name @param {string} value */
  function set(name, value) {
    if (signal.aborted) return;
    query.delete("offset");
    if (value) query.set(name, value);
    else query.delete(name);
    history.replaceState(null, "", `#/jobs?${query}`);
    list.refresh();
  }
  /** @param {JobPage} page */
  function pages({ jobs, offset, total, page_size: size, running, waiting }) {
    /** @param {number} to */
    const go = (to) => () => {
      set("offset", String(Math.max(to, 0)));
      scrollTo(0, 0);
    };
    const text = `${number(offset + 1)}–${number(offset + jobs.length)} of ${number(total)} · ${number(running)} running and ${number(waiting)} waiting in the cluster`;
    return pager(text, offset > 0 && go(offset - size), offset + size < total && go(offset + size));
  }
  let typing = 0;
  const search = h("input", {
    type: "search", placeholder: "ID, name, user, node or state", "aria-label": "Filter jobs", value: query.get("q"),
    oninput: () => {
      clearTimeout(typing);
      typing = setTimeout(() => set("q", search.value), typingPause);
    },
  });
  const phases = { "": "Active", running: "Running", waiting: "Waiting", ended: "Ended" };
  return [
    heading("Jobs"),
    h("section", { class: "card" }, h("header", {}, choice("Phase", phases, query.get("phase") ?? "", (value) => set("phase", value)), search), list.element),
  ];
}

/** @param {URLSearchParams} query */
function nothing(query) {
  if (query.get("q")) return empty("jobs", "No job matches the filter");
  if (query.get("phase") === "ended") return empty("jobs", "No job has ended in the last 24 hours");
  if (query.get("phase") === "waiting") return empty("ok", "No job is waiting");
  return empty("jobs", "No job is running", "Start one with ", h("code", {}, "unum run"), " or ", h("code", {}, "unum submit"), ".");
}

/** @param {Job} job */
export function stateBadge(job) {
  if (job.phase === "running") return badge(job.state, job.state === "running" ? "good" : "busy");
  if (job.phase === "waiting") return badge(job.state, job.state === "held" ? "neutral" : "warning");
  return badge(job.state, job.state === "completed" ? "busy" : job.state === "cancelled" || job.state === "killed" ? "neutral" : "error");
}

/** @param {Job[]} jobs */
function jobTable(jobs) {
  return table(jobs, (job) => `${job.label} ${job.state}`, [
    ["Job", (job) => h("a", { href: `#/jobs/${job.id}`, class: "stretched" }, job.label)],
    ["Name", (job) => [
      h("strong", {}, visible(job.name), job.tasks > 1 && ` (${count(job.tasks, "task")})`),
      h("small", {}, job.phase === "waiting" && job.text ? job.text : job.command),
    ], "grow"],
    ["State", (job) => [stateBadge(job), job.at_risk && h("small", { class: "risk" }, "deadline at risk")]],
    ["User", (job) => job.user, "wide"],
    ["Node", (job) => job.nodes && job.nodes[0] + (job.nodes.length > 1 ? ` +${job.nodes.length - 1}` : ""), "wide"],
    ["Request", (job) => job.request && amount(job.request), "wide"],
    ["Time", (job) => job.phase !== "waiting" && duration(job.elapsed), "number wide"],
  ]);
}
