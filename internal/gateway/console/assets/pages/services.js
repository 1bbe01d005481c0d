// The list of services, and the page of one.

import { post } from "../api.js";
import { ask, encoded, field } from "../dialogs.js";
import { h, render } from "../dom.js";
import { time, visible } from "../format.js";
import { Panel, live, poll } from "../live.js";
import { badge, button, card, empty, heading, notice, table } from "../widgets.js";

/** @type {Record<string, Parameters<typeof badge>[1]>} */
const tones = { running: "good", healthy: "good", degraded: "warning", unknown: "warning", failed: "error", unhealthy: "error", stopped: "neutral",
  completed: "neutral", exited: "error", incomplete: "warning" };

/** Shows the state of a service, a replica or a virtual machine. @param {{state: string}} x */
export function serviceBadge({ state }) {
  return badge(state, tones[state] ?? "busy");
}

/** Links to a terminal or a screen, which opens in a tab of its own. @param {"Terminal" | "Screen"} kind @param {string} name */
export function remoteLink(kind, name, size = "small") {
  const href = `/${kind.toLowerCase()}.html?name=${encodeURIComponent(name)}`;
  return h("a", { class: `button ${size}`, href, target: "_blank", "aria-label": `${kind} of ${name}` }, kind);
}

/** Reports whether a service has a container in which a terminal could open. @param {ServiceStatus} s */
export function hasContainer(s) {
  return Boolean(s.image) && s.replicas.some((r) => r.node) && s.wanted > 0;
}

/** @param {ServiceStatus | VM} x */
export function endpoints({ ports, address }) {
  return [ports.map((port) => h("div", {}, port.replace(":", " → "))), address && h("small", {}, address)];
}

/** @param {ServiceStatus} s */
export function problems(s) {
  return [...s.waiting ? [s.waiting] : [], ...s.problems ?? []];
}

/** @param {import("../app.js").Context} context */
export function servicesPage({ signal }) {
  const list = live(signal, () => "services", 2000, (/** @type {Service[]} */ all) => {
    if (all.length === 0) return empty("services", "No services", "Keep a server running with ", h("code", {}, "unum service create"), ".");
    return table(all, (s) => s.name, [
      ["Service", (s) => [h("a", { href: `#/services/${s.name}`, class: "stretched" }, s.name), h("small", {}, visible(s.image ?? s.command_line)),
        problems(s).map((text) => h("p", { class: "risk" }, text))], "grow"],
      ["Owner", (s) => s.owner, "wide"],
      ["Ports", endpoints, "wide"],
      ["Version", (s) => s.version, "number wide"],
      ["Restarts", (s) => s.restarts, "number wide"],
      ["Healthy", (s) => `${s.healthy} of ${s.wanted}`, "number"],
      ["State", serviceBadge],
    ]);
  });
  return [heading("Services"), h("section", { class: "card" }, list.element)];
}

/** @param {import("../app.js").Context} context */
export function servicePage({ signal, path }) {
  const name = path.slice(1);
  const head = h("div", {}, heading(name));
  const body = new Panel("stack");
  /** @type {() => void} */
  const refresh = poll(signal, () => `services/${encodeURIComponent(name)}`, 2000, (/** @type {[Service]} */ [s]) => {
    render(head, heading([s.name, " ", serviceBadge(s)], s.managed && s.state !== "removing" && actions(s, refresh)));
    body.show([
      card("Replicas", [problems(s).map((text) => notice("warning", text)), replicaTable(s.replicas)], `${s.healthy} of ${s.wanted} healthy`),
      s.failure && failureCard(s.failure),
      card("Details", details(s)),
      s.container_labels && card("Labels", labelTable(Object.entries(s.container_labels))),
    ]);
  }, (error) => {
    if (error.status === 404) render(head, heading(name));
    body.fail(error);
  });
  return [head, body.element];
}

/** @param {Service} s @param {() => void} refresh */
function actions(s, refresh) {
  const scale = () => ask({
    title: `Scale ${s.name}`, verb: "Scale",
    content: field("Replicas (0 stops the service)", h("input", { name: "replicas", type: "number", min: 0, required: true, placeholder: s.wanted })),
    action: (form) => post(`services/${s.name}/scale?replicas=${encoded(form, "replicas")}`).finally(refresh),
  });
  const restart = () => ask({
    title: `Restart ${s.name}?`, verb: "Restart",
    content: h("p", {}, "Its replicas are replaced one by one. A single replica stops first."),
    action: () => post(`services/${s.name}/restart`).finally(refresh),
  });
  const rollBack = () => ask({
    title: `Roll ${s.name} back?`, verb: "Roll back",
    content: h("p", {}, `Version ${s.previous_version} replaces version ${s.version}.`),
    action: () => post(`services/${s.name}/rollback`).finally(refresh),
  });
  const remove = async () => {
    const removed = await ask({
      title: `Remove ${s.name}?`, verb: "Remove", danger: true,
      content: h("p", {}, "Its replicas stop and its ports close. Its files in /unum stay. This cannot be undone."),
      action: () => post(`services/${s.name}/remove`),
    });
    if (removed) location.hash = "#/services";
  };
  return [s.attachable && hasContainer(s) && remoteLink("Terminal", s.name, ""), button("Scale", scale), s.wanted > 0 && button("Restart", restart),
    s.previous_version !== undefined && button("Roll back", rollBack), button("Remove", remove, "danger")];
}

/** @param {Replica[]} replicas */
function replicaTable(replicas) {
  if (replicas.length === 0) return empty("services", "No replicas");
  return table(replicas, (r) => String(r.job), [
    ["Replica", (r) => [h("a", { href: `#/jobs/${r.job}`, class: "stretched" }, `Job ${r.job}`), r.why && h("p", { class: "risk" }, r.why)], "grow"],
    ["Node", (r) => r.node],
    ["Version", (r) => r.version, "number"],
    ["State", serviceBadge],
  ]);
}

/** @param {[string, string][]} labels */
function labelTable(labels) {
  return table(labels, ([key]) => key, [["Label", ([key]) => visible(key), "half"], ["Value", ([, value]) => visible(value), "half"]]);
}

/** @param {ServiceFailure} f */
function failureCard(f) {
  const text = `version ${f.version}${f.rolled_back ? " was rolled back" : ""}: ${f.why}`;
  return card("Last failure", notice("warning", text, undefined, f.output && h("pre", { class: "transcript" }, f.output)), time(f.time));
}

/** @param {Service} s */
function details(s) {
  const facts = {
    Image: s.image, Owner: s.owner, Version: s.version,
    "Last restart": s.last_restart && `${time(s.last_restart.time)}: ${s.last_restart.why}`,
    Ports: (s.ports.length > 0 || s.address) && endpoints(s), "Health check": s.health, Secrets: s.secrets?.join(", "),
  };
  return h("dl", { class: "facts" }, Object.entries(facts).map(([label, value]) => value && h("div", {}, h("dt", {}, label), h("dd", {}, value))),
    s.command_line && h("div", { class: "full" }, h("dt", {}, "Command"), h("dd", {}, h("code", {}, visible(s.command_line)))));
}
