// One application: its services, volumes and logs, and the actions on all of them.

import { Failure, post } from "../api.js";
import { ask, attempt, field } from "../dialogs.js";
import { h, render } from "../dom.js";
import { count, visible } from "../format.js";
import { Panel, poll } from "../live.js";
import { button, card, empty, heading, notice, table } from "../widgets.js";
import { followOutput } from "./output.js";
import { endpoints, hasContainer, problems, remoteLink, serviceBadge } from "./services.js";

/** @param {string} name @param {import("../app.js").Context} context */
export function appPage(name, { signal, query }) {
  const head = h("div", {}, heading(name));
  const body = new Panel("stack wrapped");
  const logs = logCard(signal);
  const url = `apps/${encodeURIComponent(name)}?owner=${encodeURIComponent(query.get("owner") ?? "")}`;
  /** @type {() => void} */
  const refresh = poll(signal, () => url, 2000, (/** @type {AppDetails} */ a) => {
    const title = h("span", { class: "title" }, a.name, !a.mine && h("span", { class: "name" }, `of ${visible(a.owner)}`), serviceBadge(a));
    render(head, heading(title, a.managed && actions(a, refresh)));
    body.show([
      card("Services", [a.missing && notice("warning", `not applied: ${a.missing.join(", ")}`, "deploy the application again"), serviceTable(a)]),
      a.managed && card("Volumes", mountTable(a.mounts)),
    ]);
    logs.update(a);
  }, (error) => {
    if (error.status === 404) render(head, heading(name));
    body.fail(error);
  });
  return [h("a", { class: "back", href: "#/apps" }, "‹ All applications"), head, body.element, logs.element];
}

/** @param {AppDetails} a */
function serviceTable(a) {
  /** @param {ServiceStatus} s */
  const remarks = (s) => [...problems(s), ...s.failure && ["exited", "failed"].includes(s.state) ? [s.failure.why] : []];
  return table(Object.entries(a.services), ([key]) => key, [
    ["Service", ([key, s]) => [h("a", { href: `#/services/${s.name}` }, visible(key)), h("small", {}, visible(s.image ?? "")),
      remarks(s).map((text) => h("p", { class: "risk" }, visible(text)))], "grow"],
    ["Ports", ([, s]) => endpoints({ ...s, ports: [...s.ports, ...s.hosts ?? []] }), "wide"],
    ["Node", ([, s]) => [...new Set(s.replicas.flatMap((r) => r.node ?? []))].join(", "), "wide"],
    ["Restarts", ([, s]) => s.restarts, "number wide"],
    ["Healthy", ([, s]) => `${s.healthy} of ${s.wanted}`, "number wide"],
    ["State", ([, s]) => serviceBadge(s)],
    ["Actions", ([, s]) => a.attachable && hasContainer(s) && remoteLink("Terminal", s.name), "buttons"],
  ]);
}

/** @param {AppMount[]} mounts */
function mountTable(mounts) {
  if (mounts.length === 0) return empty("storage", "No volumes");
  return table(mounts, (m) => `${m.service} ${m.source} ${m.target}`, [
    ["Volume or path", (m) => (m.folder ? h("a", { href: `#/files${m.folder}` }, visible(m.source)) : visible(m.source)), "half"],
    ["Mounted at", (m) => [visible(m.target ?? "As the image declares"), h("small", {}, `in ${visible(m.service)}${m.read_only ? ", read-only" : ""}`)], "half"],
  ]);
}

/** Returns the card that follows the logs of the chosen services. @param {AbortSignal} signal */
function logCard(signal) {
  const choice = h("select", { name: "service", "aria-label": "Service" });
  const output = h("div");
  const element = card("Logs", output, choice);
  let following = new AbortController();
  let followed = "";
  element.hidden = true;

  /** Starts again only if the set of services has changed. @param {AppDetails} a */
  function update(a) {
    element.hidden = !a.managed;
    if (!a.managed) return;
    const keys = new Map(Object.entries(a.services).map(([key, s]) => [s.name, key]));
    render(choice, h("option", { value: "" }, "All services"), [...keys].map(([name, key]) => h("option", { value: name, "data-key": name }, visible(key))));
    choice.onchange = () => update(a);
    const path = `logs?${new URLSearchParams((choice.value ? [choice.value] : [...keys.keys()]).map((name) => ["service", name]))}`;
    if (path === followed) return;
    following.abort();
    following = new AbortController();
    followed = path;
    output.replaceChildren(followOutput(path, `unum app logs ${a.name}`, AbortSignal.any([signal, following.signal]), (piece) => keys.get(piece.service ?? "") ?? ""));
  }
  return { element, update };
}

/** @param {AppDetails} a @param {() => void} refresh */
function actions(a, refresh) {
  /** @param {string} action @param {string[]} volumes */
  const send = (action, volumes = []) => {
    const query = new URLSearchParams([["owner", String(a.uid)], ...volumes.map((name) => ["volume", name])]);
    return post(`apps/${encodeURIComponent(a.name)}/${action}?${query}`);
  };
  const stop = () => ask({
    title: `Stop ${a.name}?`, verb: "Stop", danger: true,
    content: h("p", {}, "Each service stops before those on which it depends. They keep their names, ports and volumes."),
    action: () => send("stop").finally(refresh),
  });
  const restart = () => ask({
    title: `Restart ${a.name}?`, verb: "Restart",
    content: h("p", {}, "Each service restarts after those on which it depends, with the image and the settings that it has now."),
    action: () => send("restart").finally(refresh),
  });
  const services = Object.values(a.services).filter((s) => s.state !== "removing");
  const startable = services.some((s) => ["stopped", "exited", "failed"].includes(s.state));
  const stoppable = services.some((s) => s.wanted > 0);
  /** A refresh must not turn one button into another under the pointer. @param {string} label @param {() => unknown} onclick */
  const action = (label, onclick, kind = "") => h("span", { "data-key": label }, button(label, onclick, kind));
  return [
    a.mine && h("a", { class: "button", href: `#/apps/${encodeURIComponent(a.name)}/edit` }, "Edit"),
    startable && action("Start", () => attempt(() => send("start").finally(refresh)), "primary"),
    stoppable && action("Restart", restart),
    stoppable && action("Stop", stop),
    action("Remove", () => remove(a, (volumes) => send("remove", volumes)), "danger"),
  ];
}

/** @param {AppDetails} a @param {(volumes: string[]) => Promise<Outcome>} send */
async function remove(a, send) {
  const volumes = a.own_volumes ?? [];
  const confirmation = h("input", { name: "confirmation", autocomplete: "off", autocapitalize: "off" });
  const warning = h("div", { class: "stack", hidden: true },
    notice("warning", `all files in ${volumes.join(", ")} will be deleted. This cannot be undone.`), field(`Type ${a.name} to confirm`, confirmation));
  const withVolumes = h("input", { type: "checkbox", name: "volumes" });
  withVolumes.onchange = () => (warning.hidden = !withVolumes.checked);
  const removed = await ask({
    title: `Remove ${a.name}?`, verb: "Remove", danger: true,
    content: [h("p", {}, "Its services stop and its ports close. Its Compose file, mounted paths and external volumes stay."),
      volumes.length > 0 && h("label", { class: "check" }, withVolumes, `Also delete its ${count(volumes.length, "volume")}`), warning],
    action: async () => {
      if (withVolumes.checked && confirmation.value !== a.name) throw new Failure(400, `type ${a.name} to delete its volumes`);
      return send(withVolumes.checked ? volumes : []);
    },
  });
  if (removed) location.hash = "#/apps";
}
