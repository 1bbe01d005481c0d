// The elements that the pages share.

import { Failure } from "./api.js";
import { h, svg } from "./dom.js";
import { percent, sentence } from "./format.js";

/** @typedef {import("./dom.js").Child} Child */

const icons = {
  overview: "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z",
  jobs: "M3 5h18v14H3zM7 10l3 2.5L7 15M13 15h4",
  apps: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
  services: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
  vms: "M3 4h18v12H3zM12 16v4M8 20h8",
  schedules: "M4 6h16v14H4zM4 11h16M8 3v4M16 3v4",
  run: "M7 5l12 7-12 7z",
  usage: "M5 20v-8M12 20V4M19 20V9",
  storage: "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  directory: "M3 5h6l2 3h10v11H3z",
  file: "M6 3h8l5 5v13H6zM14 3v5h5",
  link: "M7 17L17 7M9 7h8v8",
  other: "M12 4l8 8-8 8-8-8z",
  ok: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M8 12l3 3 5-6",
  info: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M12 11v5M12 8v0",
  warning: "M12 4l10 16H2zM12 10v4M12 17v0",
  error: "M8 3h8l5 5v8l-5 5H8l-5-5V8zM12 8v5M12 16v0",
  upload: "M12 16V4M7 9l5-5 5 5M4 20h16",
  history: "M4 12a8 8 0 1 0 3-6.2L4 9M4 4v5h5M12 8v4l3 2",
  remove: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13",
  theme: "M20 14a8 8 0 1 1-10-10 7 7 0 0 0 10 10",
  logout: "M10 4H4v16h6M15 8l4 4-4 4M9 12h10",
};

/** @typedef {keyof typeof icons} Icon */

/** @param {Icon} name */
export function icon(name) {
  return svg("svg", { class: `icon icon-${name}`, viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("path", { d: icons[name] }));
}

/** @param {Child} label @param {() => unknown} onclick */
export function button(label, onclick, kind = "") {
  return h("button", { type: "button", class: kind, onclick }, label);
}

/** @param {Icon} name @param {string} label @param {() => unknown} onclick */
export function iconButton(name, label, onclick) {
  return h("button", { type: "button", class: "plain", title: label, "aria-label": label, onclick }, icon(name));
}

/** @param {Child} title @param {Child[]} actions */
export function heading(title, ...actions) {
  return h("div", { class: "heading" }, h("h1", { tabindex: -1 }, title), h("div", { class: "actions" }, ...actions));
}

/** @param {string} title @param {Child} body @param {Child[]} actions */
export function card(title, body, ...actions) {
  return h("section", { class: "card" }, h("header", {}, h("h2", {}, title), h("div", { class: "actions" }, ...actions)), body);
}

/** @param {string} text @param {"good" | "busy" | "warning" | "error" | "neutral"} tone */
export function badge(text, tone) {
  return h("span", { class: `badge ${tone}` }, text);
}

/** A bar that shows a fraction. With alarm, it changes color when nearly full. @param {number} fraction @param {string} label */
export function meter(fraction, label, alarm = false) {
  const tone = alarm && fraction > 0.95 ? "error" : alarm && fraction > 0.8 ? "warning" : "";
  return h("div", { class: "meter" },
    h("div", { class: "bar", "aria-hidden": "true" }, h("i", { class: tone, style: `width:${percent(Math.min(fraction, 1))}` })),
    h("span", {}, label));
}

/** @param {string} label @param {Child} value @param {Child} detail */
export function stat(label, value, detail) {
  return [h("div", { class: "label" }, label), h("div", { class: "value" }, value), h("div", { class: "detail" }, detail)];
}

/** @param {Icon} name @param {string} title @param {Child[]} hint */
export function empty(name, title, ...hint) {
  return h("div", { class: "empty" }, icon(name), h("strong", {}, title), h("p", {}, ...hint));
}

/** @param {"ok" | "info" | "warning" | "error"} severity @param {string} text @param {string} [remedy] @param {Child} [more] */
export function notice(severity, text, remedy, more) {
  return h("div", { class: `notice ${severity}` }, icon(severity),
    h("div", {}, h("p", {}, sentence(text)), remedy && h("p", { class: "remedy" }, h("b", {}, "Try: "), remedy), more));
}

/** Describes a failed request. Any other exception is a bug, and is thrown again. @param {unknown} error */
export function problem(error) {
  if (!(error instanceof Failure)) throw error;
  return notice(error.status === 403 ? "info" : "error", error.message, error.remedy);
}

/**
 * A column's class may be "number" (right-aligned), "wide" (hidden on phones), "grow" or "buttons".
 * @template T @typedef {[title: string, cell: (row: T) => Child, classes?: string]} Column
 */

/** @template T @param {T[]} rows @param {(row: T) => string} key @param {Column<T>[]} columns */
export function table(rows, key, columns) {
  return h("div", { class: "table" }, h("table", {},
    h("thead", {}, h("tr", {}, columns.map(([title, , classes]) => h("th", { scope: "col", class: classes }, h("span", {}, title))))),
    h("tbody", {}, rows.map((row) => h("tr", { "data-key": key(row) }, columns.map(([, cell, classes]) => h("td", { class: classes }, cell(row))))))));
}

/**
 * A row of buttons of which one is selected.
 * @param {string} label @param {Record<string, string>} options @param {string} selected @param {(value: string) => void} onchange
 */
export function choice(label, options, selected, onchange) {
  const buttons = Object.entries(options).map(([value, text]) => h("button", {
    type: "button",
    "aria-pressed": String(value === selected),
    onclick: (event) => {
      for (const b of buttons) b.setAttribute("aria-pressed", String(b === event.currentTarget));
      onchange(value);
    },
  }, text));
  return h("div", { class: "choice", role: "group", "aria-label": label }, buttons);
}

/** @param {string} text @param {(() => void) | false} previous @param {(() => void) | false} next */
export function pager(text, previous, next) {
  /** @param {string} label @param {(() => void) | false} onclick */
  const step = (label, onclick) => h("button", { type: "button", disabled: !onclick, onclick }, label);
  return h("footer", {}, h("span", {}, text), (previous || next) && h("div", { class: "actions" }, step("Previous", previous), step("Next", next)));
}

/** Returns the style that selects one of the colors for series of data. @param {number} index */
export function color(index) {
  return `--color:var(--series-${index % 8})`;
}

/** @param {number} index @param {Child[]} label */
export function legendKey(index, ...label) {
  return h("span", { class: "key", style: color(index) }, ...label);
}
