// Talks to the console's server. The session's token travels in a header and never in a cookie, because browsers
// send cookies to every port of a host.

const tokenKey = "unum-session";

/** A tab keeps the token that it started with, even if another tab logs in as someone else. */
let token = localStorage.getItem(tokenKey) ?? "";

/** Dispatches "ended" when the server no longer knows the session. */
export const events = new EventTarget();

/** A failed request. Status 0 means that the daemon did not answer. */
export class Failure extends Error {
  /** @param {number} status @param {string} message */
  constructor(status, message, remedy = "") {
    super(message);
    this.status = status;
    this.remedy = remedy;
  }
}

const unreachable = () => new Failure(0, "the daemon does not answer");

/** @param {number} status @param {string} body @param {string} bearer the token of the request */
function failure(status, body, bearer) {
  if (status === 401 && bearer === token) events.dispatchEvent(new Event("ended"));
  try {
    const { error, remedy } = JSON.parse(body);
    return new Failure(status, error, remedy);
  } catch {
    return new Failure(status, `the server answered with status ${status}`);
  }
}

/** @param {string} method @param {string} path @param {AbortSignal} [signal] @param {string} [bearer] @param {string} [body] */
async function send(method, path, signal, bearer = token, body) {
  const response = await fetch(`/api/${path}`, { method, signal, body, headers: { Authorization: `Bearer ${bearer}` } }).catch(() => {
    throw unreachable();
  });
  if (!response.ok) throw failure(response.status, await response.text().catch(() => ""), bearer);
  return response;
}

/** @param {Response} response @returns {Promise<any>} */
function json(response) {
  return response.json().catch(() => {
    throw unreachable();
  });
}

/** @param {string} path @param {AbortSignal} [signal] */
export async function get(path, signal) {
  return json(await send("GET", path, signal));
}

/** @param {string} path @param {unknown} [form] */
export async function post(path, form) {
  return json(await send("POST", path, undefined, token, JSON.stringify(form)));
}

/**
 * Calls receive with each line of a streamed response. The last line says how the stream ended.
 * @param {string} method @param {string} path @param {AbortSignal} signal @param {(line: any) => void} receive @param {unknown} [form]
 */
export async function stream(method, path, signal, receive, form) {
  const reader = (await send(method, path, signal, token, JSON.stringify(form))).body?.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ;) {
    const chunk = await reader?.read().catch(() => undefined);
    if (!chunk || chunk.done) throw unreachable();
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines.map((text) => JSON.parse(text))) {
      if (line.error) throw new Failure(500, line.error, line.remedy);
      if (line.done) return;
      receive(line);
    }
  }
}

/** Opens a WebSocket. Its only header that a page can set is the list of subprotocols. @param {string} path */
export function openSocket(path) {
  const socket = new WebSocket(`${location.origin.replace(/^http/, "ws")}/api/${path}`, ["unum-console", `token.${token}`]);
  socket.binaryType = "arraybuffer";
  return socket;
}

/**
 * Uploads a file. Only XMLHttpRequest reports the progress.
 * @param {string} path @param {Blob} file @param {AbortSignal} signal @param {(sent: number) => void} progress
 * @returns {Promise<void>}
 */
export function upload(path, file, signal, progress) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open("PUT", `/api/${path}`);
    request.setRequestHeader("Authorization", `Bearer ${token}`);
    request.upload.onprogress = (event) => progress(event.loaded);
    request.onload = () => (request.status === 200 ? resolve() : reject(failure(request.status, request.responseText, token)));
    request.onerror = () => reject(new Failure(0, "the connection was lost, or the file could not be read"));
    request.onabort = () => reject(new Failure(0, "canceled"));
    signal.addEventListener("abort", () => request.abort());
    request.send(file);
  });
}

/** Exchanges the token of a login link for a session. @param {string} linkToken */
export async function login(linkToken) {
  token = (await json(await send("POST", "login", undefined, linkToken))).token;
  localStorage.setItem(tokenKey, token);
}

/**
 * Begins a login through the identity provider, or continues a pending one.
 * @param {string} [pending] @param {string} [response] the query that the provider has sent the browser back with
 * @returns {Promise<SignOnStep>}
 */
export async function signOn(pending = "", response) {
  return json(await send("POST", pending ? "sign-on/finish" : "sign-on/begin", undefined, pending, response));
}

export function hasSession() {
  return token !== "";
}

export function forgetSession() {
  if (localStorage.getItem(tokenKey) === token) localStorage.removeItem(tokenKey);
  token = "";
}
