// Requests to the server, and data that stays current while it is shown.

import { ofServer, t } from "./language.js";

const BASE = new URL("v1/", document.baseURI);
const REFRESH_MS = 2000;
const TOKEN = "nacos.accessToken";
/** The time limit of a request. The server gives up a change after 5 s by default. */
const LIMIT_MS = 20_000;
/** The limit grows with the size of the request and of its answer, as on a link of 400 kbit/s. */
const BYTES_PER_MS = 50;

/** The status of a change whose item is no longer as the console has seen it. */
export const CONFLICT = 412;
/** The fingerprint by which a change names the state of its item, also of a missing one. */
export const fingerprint = (item) => (item ? item.fingerprint : "0");
/** The conditions of a publication over `item`. */
export const replacing = (item) => ({ seen: fingerprint(item) });

/** An answer other than success. `status` is 0 if there was none. */
export class Failure extends Error {
  constructor(status, text) {
    super(text);
    this.status = status;
  }
}

/** Whether the server wants a login, and whether it answers. */
export const connection = { needsLogin: false, isLost: false, lastAnswer: Date.now() };

export const token = {
  get: () => localStorage.getItem(TOKEN),
  set(value) {
    if (value) localStorage.setItem(TOKEN, value);
    else localStorage.removeItem(TOKEN);
    connection.needsLogin = !value;
  },
};

/** Sends a request and returns the text of its answer. `more` may have `headers`, a `body`, `limitMs`, and `save`, which takes the answer as a file. */
export async function send(method, path, parameters = {}, signal, more = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value != null);
  const form = new URLSearchParams(given);
  const url = new URL(path, BASE);
  const inBody = !more.body && ["POST", "PUT", "PATCH"].includes(method);
  if (!inBody) url.search = form;
  // With this header, the user's permissions also count for requests that clients may send without a login.
  const headers = { "Request-Source": "console", ...more.headers };
  if (token.get()) headers.Authorization = `Bearer ${token.get()}`;
  const limit = new AbortController();
  let answer, text, timer;
  const allow = (bytes) => {
    clearTimeout(timer);
    timer = setTimeout(() => limit.abort(), (more.limitMs ?? LIMIT_MS) + bytes / BYTES_PER_MS);
  };
  try {
    allow(form.toString().length);
    const either = AbortSignal.any([limit.signal, signal].filter(Boolean));
    answer = await fetch(url, { method, headers, body: inBody ? form : more.body, signal: either, cache: "no-store" });
    if ([502, 504].includes(answer.status)) throw new Error("only a proxy answers");
    allow(Number(answer.headers.get("Content-Length")));
    const isFile = more.save && answer.ok;
    if (isFile) more.save(await answer.blob());
    text = isFile ? "" : await answer.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    connection.isLost = true;
    throw new Failure(0, method === "GET" ? t`The server does not answer.` : t`The server does not answer. It may or may not have made this change.`);
  } finally {
    clearTimeout(timer);
  }
  connection.isLost = false;
  connection.lastAnswer = Date.now();
  if (answer.ok) return text;
  const reason = readable(answer.status, text);
  if (answer.status === 403 && /^(user not found|token (expired|invalid))!/.test(reason)) connection.needsLogin = true;
  throw new Failure(reason.startsWith("Cas publish fail") ? CONFLICT : answer.status, ofServer(reason));
}

/** Nacos's texts without their frame, or the message of an answer in JSON. */
function readable(status, text) {
  let plain = text
    .trim()
    .replace(/^caused: ?/, "")
    .replace(/;$/, "");
  try {
    plain = JSON.parse(text).message ?? plain;
  } catch {
    // It is plain text.
  }
  return plain || t`The server answers with status ${status}.`;
}

/** The value in JSON that a request returns; `null` if the answer is empty. */
export async function read(path, parameters, signal, more = {}) {
  const text = await send("GET", path, parameters, signal, more);
  return text ? JSON.parse(text) : null;
}

const sources = new Map();
let changed = () => {};
let isStarted = false;

/** Calls `show` after each change of live data, and keeps the data current. */
export function start(show) {
  changed = show;
  if (isStarted) return;
  isStarted = true;
  document.addEventListener("visibilitychange", () => document.hidden || refresh());
}

/**
 * The newest data from `load`, for one place of the page. While that place is shown, it is loaded again and again. With another `key`
 * it begins anew; if `keeps`, the earlier data stays until the new is there. If `once`, it is loaded again only by `refresh`, and if
 * `fixed`, never.
 */
export function live(place, key, load, { keeps = false, once = false, fixed = false } = {}) {
  let source = sources.get(place);
  if (!source || source.key !== key) {
    source?.stop();
    const data = keeps ? source?.data : undefined;
    source = { place, key, load, once: once || fixed, fixed, data, failure: null, stop() {} };
    sources.set(place, source);
    source.loading = Promise.resolve().then(() => fill(source));
  }
  source.load = load;
  source.isUsed = true;
  return source;
}

/** Whether a value has changed since a place began to show it. */
export function hasChanged(place, key, value) {
  const first = live(place, key, async () => value, { fixed: true }).data;
  return first !== undefined && first !== value;
}

/** Ends the loading of what the last rendering has not asked for. */
export function sweep() {
  for (const [place, source] of sources) {
    if (!source.isUsed) {
      source.stop();
      sources.delete(place);
    }
    source.isUsed = false;
  }
}

/** Loads all that is shown now, and ends when each place has data from after the call, or a failure. */
export function refresh() {
  return Promise.all([...sources.values()].filter((source) => !source.fixed || source.failure).map(update));
}

/** Whether a place still shows earlier data, because the server does not answer or cannot serve. */
export const isStale = () => sources.values().some((source) => !source.fixed && [0, 503].includes(source.failure?.status));

/** The pause before data is loaded again. */
export const pause = () => new Promise((resolve) => setTimeout(resolve, REFRESH_MS));

const update = (source) => (source.loading = fill(source));

async function fill(source) {
  const successor = () => sources.get(source.place)?.loading;
  if (sources.get(source.place) !== source) return successor();
  source.stop();
  const abort = new AbortController();
  let timer;
  source.stop = () => {
    abort.abort();
    clearTimeout(timer);
  };
  let outcome;
  try {
    outcome = { data: await source.load(abort.signal), failure: null };
  } catch (failure) {
    outcome = { failure };
  }
  if (abort.signal.aborted) return successor();
  Object.assign(source, outcome);
  // A hidden page goes on when it is seen.
  if (!source.once || source.failure) timer = setTimeout(() => document.hidden || update(source), REFRESH_MS);
  changed();
}

/** The parameters that a publication has to repeat: the server erases those that it leaves out. */
export const described = (current) => ({ desc: current?.desc, use: current?.use, effect: current?.effect, schema: current?.schema });
