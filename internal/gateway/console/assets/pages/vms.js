// Virtual machines.

import { post } from "../api.js";
import { ask, attempt } from "../dialogs.js";
import { h } from "../dom.js";
import { bytes, count, visible } from "../format.js";
import { live } from "../live.js";
import { button, empty, heading, iconButton, table } from "../widgets.js";
import { endpoints, serviceBadge } from "./services.js";

/** @param {import("../app.js").Context} context */
export function vmsPage({ signal }) {
  /** @type {ReturnType<typeof live>} */
  const list = live(signal, () => "vms", 2000, (/** @type {VM[]} */ all) => {
    if (all.length === 0) return empty("vms", "No virtual machines", "Boot a disk image with ", h("code", {}, "unum vm create"), ".");
    return table(all, (m) => m.name, [
      ["Machine", (m) => [m.job ? h("a", { href: `#/jobs/${m.job}` }, m.name) : h("strong", {}, m.name), m.disk && h("small", {}, visible(m.disk)),
        m.why && h("p", { class: "risk" }, m.why)], "grow"],
      ["Owner", (m) => m.owner, "wide"],
      ["Size", (m) => `${count(m.cpus, "CPU")}, ${bytes(m.memory)}`, "wide"],
      ["Network", endpoints, "wide"],
      ["Node", (m) => [m.node, h("small", {}, m.accelerator)], "wide"],
      ["State", serviceBadge],
      ["Actions", (m) => m.managed && m.state !== "removing" && actions(m, list.refresh), "buttons"],
    ]);
  });
  return [heading("Virtual machines"), h("section", { class: "card" }, list.element)];
}

/** @param {VM} m @param {() => void} refresh */
function actions(m, refresh) {
  /** @param {string} action */
  const send = (action) => post(`vms/${m.name}/${action}`).finally(refresh);
  const stop = () => ask({
    title: `Stop ${m.name}?`, verb: "Stop", danger: true,
    content: [h("p", {}, "The guest is asked to shut down. If it does not, its power is cut after its grace period."),
      h("label", { class: "check" }, h("input", { type: "checkbox", name: "force" }), "Cut the power at once; unsaved data is lost")],
    action: (form) => send(`stop?force=${form.has("force")}`),
  });
  const remove = () => ask({
    title: `Remove ${m.name}?`, verb: "Remove", danger: true,
    content: h("p", {}, "The machine is stopped and its settings are deleted. Its disk stays."),
    action: () => send("remove"),
  });
  return [
    m.state === "stopped" ? button("Start", () => attempt(() => send("start")), "small") : button("Stop", stop, "small"),
    iconButton("remove", `Remove ${m.name}`, remove),
  ];
}
