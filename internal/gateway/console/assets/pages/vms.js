// Virtual machines.

import { Failure, post } from "../api.js";
import { ask, attempt, encoded, field } from "../dialogs.js";
import { h } from "../dom.js";
import { bytes, count, visible } from "../format.js";
import { live } from "../live.js";
import { button, empty, heading, iconButton, table } from "../widgets.js";
import { endpoints, remoteLink, serviceBadge } from "./services.js";

/** @param {import("../app.js").Context} context */
export function vmsPage({ signal, session }) {
  /** @type {ReturnType<typeof live>} */
  const list = live(signal, () => "vms", 2000, (/** @type {VM[]} */ all) => {
    if (all.length === 0) return empty("vms", "No virtual machines", "Boot a disk image here, or with ", h("code", {}, "unum vm create"), ".");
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
  const create = button("New machine", () => newMachine(session.mount, list.refresh), "primary");
  return [heading("Virtual machines", create), h("section", { class: "card" }, list.element)];
}

/** @param {string} mount @param {() => void} refresh */
function newMachine(mount, refresh) {
  const disk = h("input", { name: "disk", required: true, placeholder: `${mount}/dev.img` });
  const size = h("input", { name: "size", placeholder: "20G" });
  return ask({
    title: "New virtual machine", verb: "Create",
    content: [
      field("Name", h("input", { name: "name", required: true })),
      field("Disk image, raw or qcow2", disk),
      field("Size, only to create a blank disk there", size),
      field("ISO image to install from (optional)", h("input", { name: "cdrom" })),
      field("CPUs", h("input", { name: "cpus", type: "number", min: 1, value: 1 })),
      field("Memory", h("input", { name: "mem", value: "1G" })),
      field("Firmware", h("select", { name: "firmware" },
        h("option", { value: "" }, "As the disk needs"), h("option", { value: "bios" }, "BIOS"), h("option", { value: "uefi" }, "UEFI"))),
      field("Ports (optional)", h("input", { name: "ports", placeholder: "2222:22 8080:80" })),
      field("Public SSH keys (optional)", h("textarea", { name: "keys", rows: 2, spellcheck: "false" })),
    ],
    action: async (form) => {
      if (!disk.value.startsWith(`${mount}/`)) throw new Failure(400, `the disk image must be in ${mount}`);
      if (size.value) {
        await post(`files/disk?path=${encodeURIComponent(disk.value.slice(mount.length).toWellFormed())}&size=${encoded(form, "size")}`);
        size.value = ""; // another attempt uses this disk
      }
      return post("vms", Object.fromEntries(form)).finally(refresh);
    },
  });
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
    m.attachable && m.state === "running" && remoteLink("Screen", m.name),
    m.state === "stopped" ? button("Start", () => attempt(() => send("start")), "small") : button("Stop", stop, "small"),
    iconButton("remove", `Remove ${m.name}`, remove),
  ];
}
