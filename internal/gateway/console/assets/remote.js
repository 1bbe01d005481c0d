// What the documents of a terminal and of a screen share: the frame, and the life of their WebSocket.

import { Failure, get, openSocket } from "./api.js";
import { ask } from "./dialogs.js";
import { h, render } from "./dom.js";
import { visible } from "./format.js";
import { applyTheme } from "./theme.js";
import { badge, heading, notice, problem } from "./widgets.js";

/** The service or virtual machine that this document is about. */
export const name = new URLSearchParams(location.search).get("name") ?? "";

/**
 * @typedef {object} Remote
 * @property {string} kind "Terminal" or "Screen"
 * @property {HTMLElement} display fills the window
 * @property {HTMLElement[]} controls
 * @property {string} [loss] says what ends with the connection, if the user is to confirm that
 * @property {() => string} path of the next WebSocket
 * @property {(socket: WebSocket) => void} attach takes over the binary messages, once the server has accepted
 */

/** Builds the page, and returns the function that connects. The user can connect again at any time. @param {Remote} remote */
export function remotePage({ kind, display, controls, loss, path, attach }) {
  const state = h("span", { role: "status" });
  const report = h("div", { role: "alert" });
  /** @type {WebSocket | undefined} */
  let current;
  const needsConfirmation = () => loss !== undefined && current?.readyState === WebSocket.OPEN;

  function connect() {
    current?.close();
    const socket = (current = openSocket(path()));
    /** @type {HTMLElement | undefined} */
    let last;
    render(state, badge("connecting", "busy"));
    render(report);
    socket.addEventListener("message", (event) => {
      if (typeof event.data !== "string") return;
      event.stopImmediatePropagation(); // noVNC would take the text for data
      const message = JSON.parse(event.data);
      if (message.open) {
        render(state, badge("connected", "good"));
        attach(socket);
      } else last = message.error ? notice("error", message.error, message.remedy) : notice("info", message.text);
    });
    socket.addEventListener("close", async () => {
      if (socket !== current) return;
      render(state, badge("disconnected", "neutral"));
      render(report, last ?? notice("error", "the connection was lost"));
      const cause = await sessionProblem();
      if (cause && socket === current) render(report, cause);
    });
  }

  /** @param {Event} event */
  async function submit(event) {
    event.preventDefault();
    if (needsConfirmation() && !(await ask({ title: "Reconnect?", content: h("p", {}, loss), verb: "Reconnect", danger: true }))) return;
    connect();
  }
  applyTheme();
  document.title = `${visible(name)} · ${kind} · Unum`;
  const form = h("form", { class: "actions", autocomplete: "off", onsubmit: submit }, controls, h("button", {}, "Reconnect"));
  document.body.replaceChildren(h("main", { class: "remote" },
    heading(h("span", { class: "title" }, kind, h("span", { class: "name" }, visible(name)), state), form), report, display));
  addEventListener("beforeunload", (event) => { // Ctrl-W erases a word in a shell, but the browser closes the tab
    if (needsConfirmation()) event.preventDefault();
  });
  addEventListener("pagehide", () => current?.close()); // the browser may keep the document for its Back button
  return connect;
}

/** The end of a session just closes its WebSockets, so an ordinary request finds out whether that was the cause. */
async function sessionProblem() {
  try {
    await get("session");
    return undefined;
  } catch (error) {
    return error instanceof Failure && error.status === 401 ? notice("error", error.message, "log in to the console, and reload this page") : problem(error);
  }
}
