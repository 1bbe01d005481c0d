// Scheduled jobs and snapshots.

import { post } from "../api.js";
import { ask } from "../dialogs.js";
import { h } from "../dom.js";
import { sentence, time, visible } from "../format.js";
import { live } from "../live.js";
import { badge, empty, heading, iconButton, table } from "../widgets.js";

/** @param {import("../app.js").Context} context */
export function schedulesPage({ signal }) {
  /** @type {ReturnType<typeof live>} */
  const list = live(signal, () => "schedules", 2000, (/** @type {Schedule[]} */ all) => {
    if (all.length === 0) return empty("schedules", "No schedules", "Run jobs or take snapshots at set times with ", h("code", {}, "unum schedule add"), ".");
    return [
      table(all, (s) => `${s.uid}/${s.name}`, [
        ["Schedule", (s) => [h("strong", {}, s.name), h("small", {}, visible(s.dir ? `${s.action} in ${s.dir}` : s.action)), s.problem && h("p", { class: "risk" }, sentence(s.problem))], "grow"],
        ["Owner", (s) => s.user, "wide"],
        ["When", (s) => [h("code", {}, s.when), h("small", {}, s.tz)], "wide"],
        ["Next run", (s) => time(s.next), "wide"],
        ["Last run", lastRun],
        ["Actions", (s) => actions(s, list.refresh), "buttons"],
      ]),
      h("footer", {}, "Runs are shown in your browser's time zone."),
    ];
  });
  return [heading("Schedules"), h("section", { class: "card" }, list.element)];
}

/** @param {Schedule} s */
function lastRun({ last }) {
  if (!last) return badge("none yet", "neutral");
  const result = badge(last.result, last.result === "succeeded" ? "good" : last.result === "failed" ? "error" : "busy");
  return [last.job ? h("a", { href: `#/jobs/${last.job}`, title: `Job ${last.job}` }, result) : result, h("small", {}, time(last.planned))];
}

/** @param {Schedule} s @param {() => void} refresh */
function actions(s, refresh) {
  /** @param {string} action */
  const send = (action) => () => post(`schedules/${s.uid}/${s.name}/${action}`).finally(refresh);
  const run = () => ask({
    title: `Run ${s.name} now?`, verb: "Run", action: send("run"),
    content: h("p", {}, `This is an extra run as ${s.user}. The next planned one is at ${time(s.next)}.`),
  });
  const remove = () => ask({
    title: `Remove ${s.name}?`, verb: "Remove", danger: true, action: send("remove"),
    content: h("p", {}, `This schedule of ${s.user} will not run again. Its jobs and snapshots stay.`),
  });
  return [iconButton("run", `Run ${s.name}`, run), iconButton("remove", `Remove ${s.name}`, remove)];
}
