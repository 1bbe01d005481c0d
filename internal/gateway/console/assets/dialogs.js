// Dialogs, and short reports of what an action did.

import { Failure } from "./api.js";
import { h, render } from "./dom.js";
import { sentence } from "./format.js";
import { button, notice, problem } from "./widgets.js";

/** @typedef {import("./dom.js").Child} Child */

/** Holds the latest report, which fades by itself. */
export const toast = h("div", { class: "toast", role: "status" });

/** Reports an outcome. Warnings stay until the user has seen them. @param {Outcome} outcome */
function report({ text, warnings }) {
  if (warnings?.length) inform(sentence(text), warnings.map((w) => notice("warning", w)));
  else toast.replaceChildren(notice("ok", text));
}

/** @param {string} title @param {Child[]} content */
function open(title, ...content) {
  const dialog = h("dialog", { "aria-label": title }, h("h2", {}, title), ...content);
  const closed = new AbortController();
  dialog.onclose = () => {
    dialog.remove();
    closed.abort();
  };
  document.body.append(dialog);
  dialog.showModal();
  return { close: () => dialog.close(), closed: closed.signal };
}

/** Opens a dialog with one button, which closes it. @param {string} title @param {Child} content */
export function inform(title, content, label = "Close") {
  const closer = button(label, () => dialog.close());
  const dialog = open(title, h("div", { class: "content" }, content), h("div", { class: "actions" }, closer));
  return { ...dialog, closer };
}

/** Adds to a lost connection that the action may have happened anyway. @param {unknown} error */
export function actionProblem(error) {
  if (error instanceof Failure && error.status === 0) return notice("error", "the daemon did not answer, so the outcome is unknown");
  return problem(error);
}

/** Runs an action that needs no confirmation, and reports how it ended. @param {() => Promise<Outcome | void>} action */
export async function attempt(action) {
  try {
    const outcome = await action();
    if (outcome) report(outcome);
  } catch (error) {
    inform("That did not work", actionProblem(error));
  }
}

/**
 * Asks for confirmation or input, and then runs the action. An error stays in the dialog. The result says whether the
 * action succeeded before the dialog closed.
 * @param {{title: string, content: Child, verb: string, danger?: boolean, action?: (form: FormData) => Promise<Outcome | void>}} options
 * @returns {Promise<boolean>}
 */
export function ask({ title, content, verb, danger, action }) {
  const errors = h("div", { role: "alert" });
  const submit = h("button", { class: danger ? "danger solid" : "primary" }, verb);
  const cancel = button("Cancel", () => dialog.close());
  const form = h("form", {}, h("div", { class: "content" }, content, errors), h("div", { class: "actions" }, cancel, submit));
  const dialog = open(title, form);
  if (danger) cancel.focus();
  return new Promise((resolve) => {
    dialog.closed.onabort = () => resolve(false);
    form.onsubmit = async (event) => {
      event.preventDefault();
      submit.disabled = true;
      cancel.textContent = "Close"; // the action cannot be called back
      try {
        const outcome = await action?.(new FormData(form));
        resolve(true);
        dialog.close();
        if (outcome) report(outcome);
      } catch (error) {
        if (dialog.closed.aborted) inform(title, actionProblem(error));
        render(errors, actionProblem(error));
        errors.scrollIntoView({ block: "nearest" });
        submit.disabled = false;
        cancel.textContent = "Cancel";
      }
    };
  });
}

/** @param {string} label @param {HTMLElement} input */
export function field(label, input) {
  return h("label", { class: "field" }, label, input);
}

/** Returns a form's field, encoded for a URL. @param {FormData} form @param {string} name */
export function encoded(form, name) {
  return encodeURIComponent(String(form.get(name) ?? "").toWellFormed());
}
