// The ranks of a window that has no final standings: pages, and the rows around one member.
// A `view` is { board, definition, window, group, noun, version }.
import { Problem, call, get, pathOf, usePolled } from "./api.js";
import { CsvDownload } from "./csv.js";
import { html, useEffect, useState } from "./html.js";
import { PAGE, RankPage, usePaging } from "./paging.js";
import { ProblemBox } from "./parts.js";
import { InGroup, Ranks } from "./table.js";
import { isRange, isWindowOf, number, plural, span } from "./words.js";

const EVERY_MS = 10_000;
const REBUILDING_MS = 1_000;
const RECONNECT_MS = 2_000;
const ALIVE_MS = 3_000; // a stream is also silent while the agent hangs, so the agent is probed
const AROUND = 5; // rows on each side of a member

const everyMs = (_, problem) => (problem?.code === "rebuilding" ? REBUILDING_MS : EVERY_MS);

// Whether the first read of a range is still waiting for its result.
const isComputing = ({ window }, data, problem) => isRange(window) && !data && (!problem || problem.code === "rebuilding");
const Computing = () => html`<p role="status" aria-busy="true">Computing the ranking…</p>`;

const ageWords = ({ max_lag_ms: lagMs }) => (lagMs === null ? "age unknown" : `up to ${span(lagMs)} old`);

const queryOf = ({ window, group }) =>
  new URLSearchParams({ profiles: true, window, ...(group && { group }) });

function comparedQueryOf(view) {
  const keeps = view.definition.windows.some((its) => its.keep_yesterday && isWindowOf(view.window, its.name));
  return `${queryOf(view)}${keeps ? "&compare=yesterday" : ""}`;
}

// The first page from the agent's live stream. EventSource cannot send a token, so each connection
// requests a single-use URL. `oldSince` is when updates stopped.
function useTop(path) {
  const [state, setState] = useState({});
  useEffect(() => {
    if (!path) return undefined;
    let stream, timer, over;
    const stopped = (problem) =>
      setState(({ data, oldSince = Date.now() }) => ({ data, oldSince, problem }));
    const close = () => {
      stream?.close();
      stream = null;
      clearTimeout(timer);
    };
    const fail = (problem) => {
      close();
      if (over) return;
      stopped(problem);
      timer = setTimeout(open, RECONNECT_MS);
    };
    const probe = () => stream && call("GET", "v1/token", undefined, {}, ALIVE_MS).catch(fail);
    const open = async () => {
      close();
      if (document.hidden) return;
      try {
        const { url } = await (await call("POST", path, undefined, {}, ALIVE_MS)).json();
        if (over || document.hidden || stream) return;
        stream = new EventSource(url.slice(1)); // relative
      } catch (problem) {
        fail(problem);
        return;
      }
      stream.addEventListener("top", ({ data }) => setState({ data: JSON.parse(data) }));
      stream.addEventListener("stale", ({ data }) => stopped(new Problem(JSON.parse(data))));
      stream.onerror = () => fail();
    };
    document.addEventListener("visibilitychange", open);
    open();
    const probing = setInterval(probe, ALIVE_MS);
    return () => {
      over = true;
      clearInterval(probing);
      close();
      setState({});
      document.removeEventListener("visibilitychange", open);
    };
  }, [path]);
  return state;
}

// The first page is streamed; later pages and ranges are polled. `stage` is unknown for an unlisted window.
export function Current({ view, stage }) {
  const paging = usePaging();
  const url = `${pathOf("boards", view.board, "entries")}?`;
  const query = `${comparedQueryOf(view)}&limit=${PAGE}`;
  const isPolled = Boolean(paging.query) || isRange(view.window);
  const top = useTop(!isPolled && `${pathOf("boards", view.board, "live")}?${query}`);
  const load = async () => isPolled && get(`${url}${query}&${paging.query}`);
  const polled = usePolled(load, everyMs, paging.query);
  const { data: page, problem, oldSince } = isPolled ? polled : top;
  if (!paging.query && isComputing(view, page, problem)) return html`<${Computing} />`;
  let state = stage && html`<span class="tag muted">closed</span>`;
  if (stage === "open") state = html`<small class="live">live</small>`;
  if (page && isRange(view.window)) state = html`<small>${ageWords(page)}</small>`;
  if (oldSince) state = html`<small>last updated ${span(Date.now() - oldSince)} ago</small>`;
  const title = ({ total }) => (paging.query
    ? plural(total, view.noun)
    : html`Top of ${plural(total, view.noun)} ${state}`);
  return html`<${RankPage} title=${title} page=${page} problem=${problem} paging=${paging}
    noun=${view.noun} actions=${html`<${CsvDownload} url=${url + queryOf(view)} view=${view} />`} />`;
}

export function Around({ view, member }) {
  const path = pathOf("boards", view.board, "entries", member);
  const load = () => get(`${path}?${comparedQueryOf(view)}&neighbors=${AROUND}&exact=true`);
  const { data: own, problem } = usePolled(load, everyMs);
  if (isComputing(view, own, problem)) return html`<${Computing} />`;
  if (!own) return html`<${ProblemBox} problem=${problem} />`;
  const entries = [...own.neighbors, own].sort((one, two) => one.rank - two.rank);
  return html`
    <${ProblemBox} problem=${problem} />
    <article>
      <h2><bdi>${member}</bdi>: ${number(own.rank)} of ${number(own.total)}<${InGroup} group=${own.group} /></h2>
      <${Ranks} entries=${entries} noun=${view.noun} marked=${own} compared=${own.compared} />
    </article>`;
}
