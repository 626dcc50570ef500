// Calls the agent's HTTP API (docs/reference/api.md). URLs are relative, so that the console also works
// behind a proxy's sub-path.
import { useEffect, useRef, useState } from "./html.js";

const ANSWER_MS = 10_000;
const READS_MAX = 100; // of one request
const TOKEN = "tallyring.token";

// An answer that is not a success, as docs/reference/errors.md describes it, or none at all.
export class Problem extends Error {
  constructor({ code, detail, hint = "" }) {
    super(detail);
    this.code = code;
    this.hint = hint;
  }
}

// The token stays in this tab: other pages of the same origin, and the next user of the browser,
// can't read it.
export const keepToken = (token) => sessionStorage.setItem(TOKEN, token);
export const forgetToken = () => sessionStorage.removeItem(TOKEN);
export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

const invalidToken = () => new Problem({
  code: "unauthorized",
  detail: "Invalid token",
  hint: "Sign in with the whole token, without quotes. An operator can replace an invalid or revoked token.",
});

// `fetch` rejects a header with most other characters, and that failure looks like a network error.
function authorization() {
  const token = sessionStorage.getItem(TOKEN);
  if (!/^[ -~]*$/.test(token)) throw invalidToken();
  return `Bearer ${token}`;
}

export async function call(method, path, body, headers = {}, waitMs = ANSWER_MS) {
  const sent = { ...headers };
  if (hasToken()) sent.Authorization = authorization();
  if (body !== undefined) sent["Content-Type"] = "application/json";
  const options = { method, headers: sent, body: JSON.stringify(body), cache: "no-store" };
  let response;
  try {
    response = await fetch(path, { ...options, signal: AbortSignal.timeout(waitMs) });
  } catch {
    throw new Problem({
      code: "unreachable",
      detail: "This agent is not responding.",
      hint: "Check that the agent is running, and inspect its log. Other regions run independently.",
    });
  }
  if (!response.ok) throw await problemOf(response);
  return response;
}

async function problemOf(response) {
  if (response.headers.get("Content-Type") === "application/problem+json") {
    const problem = new Problem(await response.json());
    return problem.code === "unauthorized" ? invalidToken() : problem; // the agent's hint is for programs
  }
  const detail = `Unexpected response: ${response.status} ${response.statusText}.`;
  return new Problem({ code: "proxy", detail, hint: "Check the proxy in front of the agent." });
}

export const get = async (path) => (await call("GET", path)).json();

// Concurrent increments can take a total beyond 2^53, where a number would be rounded. Such an integer becomes a BigInt.
export const exactJson = async (response) => JSON.parse(await response.text(), (_, value, context) =>
  (Number.isInteger(value) && !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source) ? BigInt(context.source) : value));
export const getExact = async (path) => exactJson(await call("GET", path));

// Runs any number of reads of POST /v1/ranks. The result of one that failed also has a `problem`.
export async function readAll(reads, after = "") {
  const path = after ? `v1/ranks?${new URLSearchParams({ after })}` : "v1/ranks";
  const results = [];
  for (let start = 0; start < reads.length; start += READS_MAX) {
    const response = await call("POST", path, { reads: reads.slice(start, start + READS_MAX) });
    results.push(...(await response.json()).reads);
  }
  return results.map((result) => (result.code ? { ...result, problem: new Problem(result) } : result));
}

// A path of the API: each part is encoded, so that a name may hold anything.
export const pathOf = (...parts) => ["v1", ...parts.map(encodeURIComponent)].join("/");

// Loads again and again while the page can be seen. `data` stays when a later load fails with
// `problem`; `loadedAt` is its time. `key` says what is loaded: another one begins anew.
// `everyMs` may be a constant function of the data and the latest problem.
export function usePolled(load, everyMs, key = "") {
  const [state, setState] = useState({ key });
  const reload = useRef();
  useEffect(() => {
    let timer, loading, again, over, data;
    const turn = async () => {
      clearTimeout(timer);
      again = loading;
      if (loading || over || document.hidden) return;
      loading = true;
      let problem;
      try {
        data = await load();
        if (!over) setState({ key, data, loadedAt: Date.now() });
      } catch (error) {
        problem = error;
        if (!over) setState((before) => ({ ...(before.key === key && before), key, problem }));
      }
      loading = false;
      const pauseMs = typeof everyMs === "function" ? everyMs(data, problem) : everyMs;
      timer = setTimeout(turn, again ? 0 : pauseMs);
    };
    reload.current = turn;
    document.addEventListener("visibilitychange", turn);
    turn();
    return () => {
      over = true;
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", turn);
    };
  }, [key, everyMs]);
  return { ...(state.key === key && state), reload: () => reload.current() };
}

// Runs one change at a time, and keeps the problem of the last one.
export function useChange(change) {
  const [state, setState] = useState({});
  const run = async (...values) => {
    setState({ busy: true });
    try {
      await change(...values);
      setState({});
    } catch (problem) {
      setState({ problem });
    }
  };
  return { ...state, run };
}
