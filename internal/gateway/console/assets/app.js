// Logs in, builds the frame around the pages, and shows the page that the URL's fragment names.

import * as api from "./api.js";
import { attempt, toast } from "./dialogs.js";
import { h, render } from "./dom.js";
import { clock, sentence } from "./format.js";
import { poll } from "./live.js";
import { noticeBoard } from "./notices.js";
import { appPage } from "./pages/app.js";
import { appEditorPage, appsPage } from "./pages/apps.js";
import { eventsPage } from "./pages/events.js";
import { filesPage } from "./pages/files.js";
import { jobPage } from "./pages/job.js";
import { jobsPage } from "./pages/jobs.js";
import { overviewPage } from "./pages/overview.js";
import { schedulesPage } from "./pages/schedules.js";
import { servicePage, servicesPage } from "./pages/services.js";
import { storagePage } from "./pages/storage.js";
import { usagePage } from "./pages/usage.js";
import { vmsPage } from "./pages/vms.js";
import { applyTheme, toggleTheme } from "./theme.js";
import { button, empty, heading, icon, iconButton } from "./widgets.js";

/**
 * What a page gets. The signal aborts when the user leaves it, and path is the fragment after the section's name.
 * @typedef {{session: Session, signal: AbortSignal, path: string, query: URLSearchParams}} Context
 */

/** @type {{name: string, title: string, icon: import("./widgets.js").Icon, page: (context: Context) => HTMLElement[]}[]} */
const sections = [
  { name: "", title: "Overview", icon: "overview", page: overviewPage },
  { name: "jobs", title: "Jobs", icon: "jobs", page: (context) => (context.path ? jobPage(context) : jobsPage(context)) },
  { name: "apps", title: "Apps", icon: "apps", page: appsSection },
  { name: "services", title: "Services", icon: "services", page: (context) => (context.path.length > 1 ? servicePage(context) : servicesPage(context)) },
  { name: "vms", title: "VMs", icon: "vms", page: vmsPage },
  { name: "schedules", title: "Schedules", icon: "schedules", page: schedulesPage },
  { name: "events", title: "Events", icon: "history", page: eventsPage },
  { name: "usage", title: "Usage", icon: "usage", page: usagePage },
  { name: "storage", title: "Storage", icon: "storage", page: storagePage },
  { name: "files", title: "Files", icon: "directory", page: filesPage },
];

/** @param {Context} context */
function appsSection(context) {
  const [, name, action] = context.path.split("/");
  if (!name) return appsPage(context);
  return action === "edit" ? appEditorPage(name, context) : appPage(name, context);
}

const loginPrefix = "#login=";
const signOnKey = "unum-sign-on";

/** Aborts when the session ends. */
let loggedIn = new AbortController();

function logo() {
  return h("img", { src: "/icon.svg", alt: "", width: 28, height: 28 });
}

/** Replaces everything with instructions for logging in. @param {string} title @param {string} reason */
function showLogin(title, reason) {
  loggedIn.abort();
  document.title = "Unum";
  const card = h("main", { class: "login card" }, logo(), h("h1", {}, title),
    h("p", {}, `${reason} Run this command on a server node, and open the link that it prints:`), h("code", {}, "unum console"));
  document.body.replaceChildren(card);
  api.get("sign-on").then((enabled) => enabled && card.append(button("Log in with single sign-on", () => signOn(card), "primary")), () => {});
}

/** Goes to the provider, or shows its code in the card and logs in when the user has confirmed that. @param {HTMLElement} card */
async function signOn(card) {
  try {
    card.replaceChildren(logo(), h("h1", {}, "Confirm your login"));
    let step = await api.signOn();
    const { url = "", code = "", interval } = step;
    if (step.redirect) {
      sessionStorage.setItem(signOnKey, step.pending ?? "");
      addEventListener("pageshow", start, { once: true }); // the Back button can restore this page as it is now
      return location.assign(url);
    }
    card.append(h("p", {}, h("a", { href: url, target: "_blank", rel: "noreferrer" }, "Open your identity provider"), ", and confirm this code:"), h("code", {}, code));
    while (step.pending && card.isConnected) {
      await new Promise((resolve) => setTimeout(resolve, interval));
      step = await api.signOn(step.pending);
    }
    if (step.link) location.replace(loginPrefix + step.link);
  } catch (error) {
    if (!(error instanceof api.Failure)) throw error;
    if (card.isConnected) showLogin("The login has failed", `${sentence(error.message)}.`);
  }
}

/**
 * Returns the token of a login link if the provider has just sent this tab back. Only the tab that began a login has its
 * pending state, so a link from somebody else cannot log the user in to that person's account.
 */
async function finishSignOn() {
  const response = location.search.slice(1);
  if (!new URLSearchParams(response).has("state")) return undefined;
  const pending = sessionStorage.getItem(signOnKey);
  sessionStorage.removeItem(signOnKey);
  history.replaceState(null, "", "/#/");
  return pending ? (await api.signOn(pending, response)).link : undefined;
}

async function logout() {
  await api.post("logout");
  api.forgetSession();
  showLogin("You have logged out", "");
}

/** Returns the banner that every page shows while the daemon is unreachable or has no majority. @param {Session} session */
function banner(session) {
  const element = h("div", { role: "alert" });
  /** @param {string} title @param {import("./dom.js").Child[]} text */
  const show = (title, ...text) => render(element, h("div", { class: "banner" }, icon("error"), h("p", {}, h("strong", {}, title), " ", ...text)));
  let heard = new Date();
  poll(loggedIn.signal, () => "health", 2000, (/** @type {Health} */ health) => {
    heard = new Date();
    element.className = "";
    const error = health.conditions.find((c) => c.severity === "error");
    const remedies = h("a", { href: "#/" }, "See the remedies");
    if (!health.majority) show("The cluster has no majority.", `Changes through ${session.node} wait or fail, and what you see may be out of date. `, remedies);
    else if (error) show(`${session.node} is not healthy.`, `${sentence(error.text)}. `, remedies);
    else render(element);
  }, (error) => {
    element.className = error.status === 0 ? "unreachable" : "";
    if (error.status !== 0) return show(`The health of ${session.node} is unknown.`, sentence(error.message));
    show(`The daemon on ${session.node} does not answer.`, `What you see is from ${clock(heard)}. Check your connection or SSH tunnel. `,
      "If the daemon has restarted or your session has ended, run ", h("code", {}, "unum console"), " again.");
  });
  return element;
}

/** @param {Session} session */
function showConsole(session) {
  const nav = h("nav", { "aria-label": "Sections" });
  const main = h("main");
  document.body.replaceChildren(
    h("aside", {},
      h("a", { class: "brand", href: "#/" }, logo(), h("div", {}, h("strong", {}, "Unum"), h("small", { title: `Cluster ${session.cluster}, ${session.build}` }, `via ${session.node}`))),
      nav,
      h("div", { class: "account" }, h("span", {}, session.user), iconButton("theme", "Switch theme", toggleTheme), iconButton("logout", "Log out", () => attempt(logout)))),
    h("div", { class: "stage" }, banner(session), noticeBoard(loggedIn.signal), main),
    toast);

  let page = new AbortController();
  function route() {
    if (location.hash.startsWith(loginPrefix)) return;
    page.abort();
    page = new AbortController();
    for (const dialog of document.querySelectorAll("dialog")) dialog.close();
    toast.replaceChildren(); // it is about another page, or another session
    const [, name = "", path = "", query = ""] = /^#\/([^/?]*)([^?]*)\??(.*)/.exec(location.hash) ?? [];
    const section = sections.find((s) => s.name === name);
    render(nav, sections.map((s) => h("a", { href: `#/${s.name}`, "aria-current": s === section && "page" }, icon(s.icon), s.title)));
    document.title = `${section?.title ?? "Not found"} · Unum`;
    const context = { session, signal: AbortSignal.any([page.signal, loggedIn.signal]), path, query: new URLSearchParams(query) };
    main.replaceChildren(...section?.page(context) ?? [heading("Not found"), empty("info", "The console has no such page")]);
    main.querySelector("h1")?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  addEventListener("hashchange", route, { signal: loggedIn.signal });
  route();
}

async function start() {
  loggedIn.abort();
  loggedIn = new AbortController();
  /** @type {string | false} */
  let link = location.hash.startsWith(loginPrefix) && location.hash.slice(loginPrefix.length);
  try {
    link = (await finishSignOn()) ?? link;
  } catch (error) {
    if (!(error instanceof api.Failure)) throw error;
    return showLogin("The login has failed", `${sentence(error.message)}.`);
  }
  try {
    if (link !== false) {
      history.replaceState(null, "", "#/");
      await api.login(link);
    }
    if (!api.hasSession()) return showLogin("Log in to Unum", "");
    showConsole(await api.get("session"));
  } catch (error) {
    if (!(error instanceof api.Failure)) throw error;
    showLogin(link === false ? "Log in to Unum" : "This link does not work", `${sentence(error.message)}.`);
  }
}

api.events.addEventListener("ended", () => {
  api.forgetSession();
  showLogin("Your session has ended", "");
});
addEventListener("hashchange", () => location.hash.startsWith(loginPrefix) && start());
addEventListener("keydown", (event) => {
  const search = document.querySelector("input[type=search]");
  if (event.key !== "/" || event.target instanceof HTMLInputElement || !(search instanceof HTMLElement)) return;
  event.preventDefault();
  search.focus();
});
applyTheme();
start();
