// The history of outages, restarts and repairs.

import { h } from "../dom.js";
import { time } from "../format.js";
import { live } from "../live.js";
import { badge, choice, empty, heading, notice, table } from "../widgets.js";

const filters = { "": "All", outages: "Outages", "freezes+restarts+replicas": "Work", "health+repairs": "Health" };

/** @type {Record<string, Parameters<typeof badge>[1]>} */
const tones = {
  "node-back": "good", "quorum-back": "good", "job-thawed": "good", "blocks-repaired": "good", "health-cleared": "good",
  "backup-completed": "good",
  "quorum-lost": "error", "job-lost": "error", "changes-lost": "error", "node-restarted": "neutral",
};

/** @param {import("../app.js").Context} context */
export function eventsPage({ signal }) {
  let topics = "";
  const list = live(signal, () => `events?topics=${topics}`, 3000, (/** @type {EventList} */ { events, total, stale }) => [
    stale && notice("warning", "this node reaches no majority, so recent events of other nodes may be missing"),
    total === 0 ? empty("history", "No events", "Outages, freezes, restarts and repairs appear here.") : table(events, (e) => e.id, [
      ["When", (e) => [badge(e.kind.replace("-", " "), tones[e.kind] ?? (e.severity === "error" ? "error" : "warning")), h("small", {}, time(e.time))]],
      ["What happened", (e) => (e.jobs?.length === 1 ? h("a", { href: `#/jobs/${e.jobs[0]}`, class: "stretched" }, e.summary) : e.summary), "grow"],
    ]),
    total > events.length && h("footer", {}, `These are the latest ${events.length} of ${total}. The command unum events lists all.`),
  ]);
  const filter = choice("Topic", filters, topics, (value) => {
    topics = value;
    list.refresh();
  });
  return [heading("Events", filter), h("section", { class: "card events" }, list.element)];
}
