// The list of applications, and the editor of one.

import { get, post, stream } from "../api.js";
import { actionProblem, ask, encoded, field } from "../dialogs.js";
import { h, render } from "../dom.js";
import { visible } from "../format.js";
import { Panel, live } from "../live.js";
import { button, empty, heading, notice, table } from "../widgets.js";
import { serviceBadge } from "./services.js";

/** @param {import("../app.js").Context} context */
export function appsPage({ signal }) {
  const list = live(signal, () => "apps", 2000, (/** @type {Application[]} */ all) => {
    if (all.length === 0) return empty("apps", "No applications", "Deploy a Compose file here, or with ", h("code", {}, "unum apply"), ".");
    return table(all, (a) => `${a.name} ${a.owner}`, [
      ["Application", (a) => [h("a", { href: appAddress(a) }, a.name), Object.values(a.services).map(serviceLink)], "grow"],
      ["Owner", (a) => a.owner, "wide"],
      ["Ports", (a) => Object.values(a.services).flatMap((s) => [...s.ports, ...s.hosts ?? []]).map((text) => h("div", {}, text)), "wide"],
      ["State", serviceBadge],
      ["Actions", (a) => a.mine && h("a", { href: `${appAddress(a)}/edit`, "aria-label": `Edit ${a.name}` }, "Edit"), "buttons"],
    ]);
  });
  const create = () => ask({
    title: "New application", verb: "Continue",
    content: field("Name (lower-case letters, digits, - and _)", h("input", { name: "name", required: true, pattern: "[a-z0-9][a-z0-9_\\-]*" })),
    action: async (form) => {
      location.hash = `#/apps/${encoded(form, "name")}/edit`;
    },
  });
  return [heading("Applications", button("New application", create, "primary")), h("section", { class: "card" }, list.element)];
}

/** @param {Application} a */
function appAddress(a) {
  return `#/apps/${encodeURIComponent(a.name)}${a.mine ? "" : `?owner=${a.uid}`}`;
}

/** @param {ServiceStatus} s */
function serviceLink(s) {
  return h("small", {}, h("a", { href: `#/services/${s.name}` }, s.name), `: ${s.state}`);
}

/** @param {string} name @param {import("../app.js").Context} context */
export function appEditorPage(name, { signal }) {
  const url = `apps/${encodeURIComponent(name)}`;
  const body = new Panel();
  get(`${url}/files`, signal).then((files) => body.show(editor(url, files, signal)), (error) => body.fail(error));
  return [heading(name), h("section", { class: "card" }, body.element)];
}

/** Returns a file with the text of its field, in which the browser has changed the line ends. @param {AppFile} file @param {string} value */
function edited(file, value) {
  if (value === file.text.replace(/\r\n?/g, "\n")) return file;
  return { ...file, text: file.text.includes("\r\n") ? value.replaceAll("\n", "\r\n") : value };
}

/** @param {string} url @param {AppFile[]} files the Compose file and the variables @param {AbortSignal} signal */
function editor(url, files, signal) {
  const areas = files.map((f, i) => h("textarea", {
    name: i === 0 ? "compose" : "variables", rows: i === 0 ? 18 : 5, required: i === 0, wrap: "off", spellcheck: "false", autocapitalize: "off",
  }, f.text));
  const result = h("div", { role: "status" });
  /** @param {string} name @param {string} label */
  const option = (name, label) => h("label", { class: "check" }, h("input", { type: "checkbox", name }), label);
  const controls = h("fieldset", {},
    areas.map((area, i) => [field(i === 0 ? "Compose file" : "Variables, one NAME=VALUE on each line", area), h("small", {}, visible(files[i]?.path ?? ""))]),
    option("pull", "Update the images from their registries"),
    option("remove-orphans", "Remove the services that the file no longer has"),
    option("allow-unset", "Take undefined variables as empty"),
    h("div", { class: "actions" }, button("Check", () => apply(true)), button("Save and deploy", () => apply(false), "primary")));
  const form = h("form", { class: "editor", autocomplete: "off", onsubmit: () => false }, controls, result);

  /** @param {boolean} dryRun @returns {Promise<void>} */
  async function apply(dryRun) {
    if (!form.reportValidity()) return;
    const chosen = new FormData(form);
    const query = ["pull", "remove-orphans", "allow-unset"].map((flag) => `${flag}=${chosen.has(flag)}`).join("&");
    const output = h("pre", { class: "transcript" });
    const status = h("div", {}, notice("info", "checking"));
    result.replaceChildren(output, status);
    status.scrollIntoView({ block: "nearest" });
    controls.disabled = true;
    const drafts = files.map((f, i) => edited(f, areas[i]?.value ?? ""));
    const show = (/** @type {Outcome} */ line) => output.append(line.text);
    let fate = "Nothing was saved.";
    try {
      await stream("POST", `${url}/check?${query}`, signal, show, drafts);
      if (!dryRun) {
        output.replaceChildren();
        render(status, notice("info", "pulling images and deploying; keep this page open"));
        fate = "";
        files = await post(`${url}/files`, drafts);
        fate = "The files are saved.";
        await stream("POST", `${url}/apply?${query}`, signal, show);
      }
      if (dryRun) render(status, notice("ok", "the texts are valid; nothing was saved or deployed"));
      else render(status, notice("ok", "the application is deployed", undefined, h("a", { href: `#/${url}` }, "Open the application")));
    } catch (error) {
      render(status, actionProblem(error), fate && h("small", {}, fate));
    }
    controls.disabled = false;
    status.scrollIntoView({ block: "nearest" });
  }
  return form;
}
