// The file browser. Names and paths stay percent-encoded, and only fileName decodes them for display.

import { post } from "../api.js";
import { ask, attempt, encoded, field, inform } from "../dialogs.js";
import { h, render } from "../dom.js";
import { bytes, count, fileName, time, visible } from "../format.js";
import { Panel, live, poll } from "../live.js";
import { badge, button, empty, heading, icon, iconButton, notice, pager, table } from "../widgets.js";
import { uploadFiles } from "./upload.js";

/** @param {import("../app.js").Context} context */
export function filesPage({ session, signal, path }) {
  // A path that the user has typed may contain characters that a query reserves.
  const names = path.replace(/[^\w%/.~-]/gu, encodeURIComponent).split("/").filter(Boolean);
  const dir = names.map((name) => `/${name}`).join("");
  const list = new Panel();
  const actions = h("div", { class: "actions" });
  /** The last name before each page that the user has turned to. @type {string[]} */
  let trail = [];
  let writable = false;

  const search = h("input", { type: "search", placeholder: "Names that begin with…", "aria-label": "Find names", oninput: () => turn([]) });
  /** @type {HTMLInputElement} */
  const picker = h("input", { type: "file", multiple: true, hidden: true, onchange: () => upload(picker.files) });
  /** @param {FileList | null | undefined} files */
  function upload(files) {
    if (files?.length) uploadFiles(dir, [...files]).then(refresh);
    picker.value = "";
  }
  /** @param {string[]} to */
  function turn(to) {
    trail = to;
    refresh();
    scrollTo(0, 0);
  }
  const query = () => `files?path=${dir || "/"}&prefix=${encodeURIComponent(search.value.toWellFormed())}&after=${trail.at(-1) ?? ""}`;
  const refresh = poll(signal, query, 10_000, (/** @type {Listing | {redirect: string}} */ listing) => {
    if ("redirect" in listing) return location.replace(`#/files${listing.redirect}`);
    const { entries, more, total, snapshot } = listing;
    writable = listing.writable;
    render(actions, writable && [button("New folder", () => makeFolder(dir, refresh)), button([icon("upload"), "Upload"], () => picker.click(), "primary")]);
    const nothing = search.value ? empty("directory", "No name begins with that") : empty("directory", "This folder is empty", writable && "Drop files here to upload them.");
    list.show([
      snapshot && notice("info", `This is the snapshot ${fileName(snapshot)}. It is read-only, but you can restore its files to ${session.mount}${fileName(listing.live ?? "")}.`),
      entries.length === 0 ? nothing : entryTable(dir, listing, refresh),
      (entries.length > 0 || trail.length > 0) && pager(`${trail.length > 0 || more ? `Page ${trail.length + 1} · ` : ""}${count(Math.max(total, entries.length), "entry", "entries")} in this folder`,
        trail.length > 0 && (() => turn(trail.slice(0, -1))), more && (() => turn([...trail, entries.at(-1)?.name ?? ""]))),
    ]);
  }, (error) => {
    writable = false;
    render(actions);
    list.fail(error);
  });

  const crumbs = [session.mount, ...names.map(fileName)].map((text, i) => h("a", {
    href: `#/files/${names.slice(0, i).join("/")}`, "aria-current": i === names.length && "location",
  }, text));
  /** @type {HTMLElement} */
  const browser = h("section", {
    class: "card files",
    ondragover: (/** @type {DragEvent} */ event) => {
      event.preventDefault();
      browser.classList.toggle("dropping", writable);
    },
    ondragleave: () => browser.classList.remove("dropping"),
    ondrop: (/** @type {DragEvent} */ event) => {
      event.preventDefault();
      browser.classList.remove("dropping");
      if (writable) upload(event.dataTransfer?.files);
    },
  }, h("header", {}, h("nav", { class: "crumbs", "aria-label": "Path" }, crumbs), search), list.element, picker);
  return [heading("Files", actions), browser];
}

/** @param {string} dir @param {Listing} listing @param {() => void} refresh */
function entryTable(dir, listing, refresh) {
  /** @param {Entry} e */
  function name(e) {
    const [path, label] = [`${dir}/${e.name}`, [icon(e.type), h("span", {}, fileName(e.name))]];
    if (e.type === "directory") return h("a", { class: "entry", href: `#/files${path}` }, label);
    if (e.type === "other") return h("span", { class: "entry" }, label);
    return h("button", { type: "button", class: "entry", title: e.type === "file" ? "Download" : "Follow the link", onclick: () => attempt(() => open(path)) }, label);
  }
  /** @param {Entry} e */
  function actions(e) {
    const path = `${dir}/${e.name}`;
    if (listing.snapshot) return e.type === "file" && button("Restore", () => restore(path, e.name, fileName(listing.snapshot ?? "")), "small");
    return [
      (e.type === "file" || e.type === "directory") && iconButton("history", `Versions of ${fileName(e.name)}`, () => showVersions(path, e, refresh)),
      listing.writable && iconButton("remove", `Delete ${fileName(e.name)}`, () => remove(path, e, refresh)),
    ];
  }
  return table(listing.entries, (e) => e.name, [
    ["Name", name, "grow"],
    ["Size", (e) => e.type === "file" && bytes(e.size), "number"],
    ["Modified", (e) => time(e.modified), "wide"],
    ["Owner", (e) => e.owner, "wide"],
    ["Mode", (e) => h("span", { class: "mono" }, e.mode), "wide"],
    ["Actions", actions, "buttons"],
  ]);
}

/** Downloads a file, or enters the directory that a symbolic link leads to. @param {string} path */
async function open(path) {
  const { url } = await post(`files/open?path=${path}`);
  if (url) h("a", { href: url, download: true }).click();
  else location.hash = `#/files${path}`;
}

/** @param {string} dir @param {() => void} refresh */
function makeFolder(dir, refresh) {
  ask({
    title: "New folder", verb: "Create",
    content: field("Name", h("input", { name: "name", required: true, autocomplete: "off" })),
    action: (form) => post(`files/mkdir?path=${dir || "/"}&name=${encoded(form, "name")}`).finally(refresh),
  });
}

/** @param {string} path @param {Entry} entry @param {() => void} refresh */
function remove(path, entry, refresh) {
  ask({
    title: `Delete this ${entry.type === "directory" ? "folder" : entry.type === "link" ? "link" : "file"}?`, verb: "Delete", danger: true,
    content: h("p", {}, h("strong", {}, fileName(entry.name)), entry.type === "directory" ? " is deleted only if it is empty." : " will be lost, unless a snapshot keeps it."),
    action: () => post(`files/remove?path=${path}`).finally(refresh),
  });
}

/** @param {string} source a path in a snapshot @param {string} name @param {string} snapshot */
function restore(source, name, snapshot) {
  return ask({
    title: "Restore this version?", verb: "Restore", danger: true,
    content: h("p", {}, h("strong", {}, fileName(name)), " gets the contents that it has in the snapshot ", h("strong", {}, snapshot), ". Its current contents will be lost, unless a snapshot keeps them."),
    action: () => post(`files/restore?path=${source}`),
  });
}

/** @param {string} path @param {Entry} entry @param {() => void} refresh */
function showVersions(path, entry, refresh) {
  const body = h("div");
  const dialog = inform(`Versions of ${fileName(entry.name)}`, body);
  /** @param {Version} v */
  function actions(v) {
    if (entry.type === "directory") return h("a", { href: `#/files${v.path}` }, "Browse");
    if (v.current) return badge("same as now", "neutral");
    return [
      button("Download", () => attempt(() => open(v.path)), "small"),
      button("Restore", async () => {
        if (await restore(v.path, entry.name, visible(v.snapshot))) dialog.close();
        refresh();
      }, "small"),
    ];
  }
  /** @param {Version[]} versions */
  const view = (versions) => (versions.length === 0
    ? empty("history", "No snapshot contains it", "An administrator can take snapshots on the Storage page.")
    : table(versions, (v) => v.path, [
      ["Snapshot", (v) => [h("strong", {}, visible(v.snapshot)), h("small", {}, time(v.taken))], "grow"],
      ["Modified", (v) => [time(v.modified), entry.type === "file" && h("small", {}, bytes(v.size))], "wide"],
      ["Actions", actions, "buttons"],
    ]));
  body.append(live(dialog.closed, () => `files/versions?path=${path}`, 60_000, view).element);
}
