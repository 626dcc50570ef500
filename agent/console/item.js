// One item on one board: its ranks, history, breakdown, corrections and bans.
import { call, get, pathOf, usePolled } from "./api.js";
import { Erased, Erasure } from "./erasure.js";
import { Choice } from "./fields.js";
import { Graph } from "./graphs.js";
import { html, useState } from "./html.js";
import { Card, ProblemBox, Table } from "./parts.js";
import { Places, loadPlaces } from "./places.js";
import { BanForm, Details, Standing, withFamily } from "./player.js";
import { boardLink, itemLink, nounOf, number, repeats, scoreText, windowWords } from "./words.js";

const EVERY_MS = 10_000;
const PERIODS = 90;
const COUNTING = ["sum", "distinct", "unique"]; // rules whose score is 0, not null, in a period without entries

export function Item({ board, name, caller }) {
  const { definition } = board;
  const [noun, isAdmin] = [nounOf(board), caller.scopes.includes("admin")];
  const [outcome, setOutcome] = useState(null); // of the last change
  const [erasure, setErasure] = useState(null); // the response, if it was erased from this page
  const query = new URLSearchParams({ board: board.board, member: name });
  const bans = usePolled(async () => (isAdmin ? (await get(`v1/bans?${query}`)).bans : []), EVERY_MS);
  const places = usePolled(() => loadPlaces(name, [board], outcome?.position), EVERY_MS, outcome?.position);
  const change = async (method, path, body) => {
    const result = await (await call(method, path, body)).json();
    setOutcome(result);
    bans.reload();
    return result;
  };
  if (erasure) return html`<${Erased} name=${name} noun=${noun} response=${erasure} mayReadReceipt />`;
  const windows = definition.rule === "trend" ? [] : definition.windows.filter(repeats);
  return html`
    <p class="back"><a href=${board.family ? boardLink(board.board) : itemLink(board.board, "")}>← ${board.board}</a></p>
    <h1><bdi>${name}</bdi></h1>
    <${ProblemBox} problem=${bans.problem ?? places.problem ?? places.data?.problem} />
    ${bans.data?.map((ban) => html`<${Standing} key=${ban.board ?? ""} ban=${ban} change=${change} />`)}
    ${places.data?.ranks.length > 0 && html`<article><${Places} member=${name} rows=${places.data.ranks} /></article>`}
    ${windows.length > 0 && html`<${History} board=${board} name=${name} windows=${windows} stamp=${outcome?.position} />`}
    <article><${Details} board=${board} name=${name} ranks=${outcome} change=${isAdmin && change} /></article>
    ${isAdmin && html`<${Card} title=${`Ban this ${noun}`}>
      <${BanForm} name=${name} noun=${noun} boards=${withFamily(board, caller)} change=${change} /><//>`}
    ${isAdmin && caller.boards === "*" && definition.members !== "items" && html`<${Card} title=${`Erase this ${noun}`}>
      <p role="alert"><span class="tag warning">warning</span> This also erases any user with the same ID.</p>
      <${Erasure} name=${name} noun=${noun} erased=${setErasure} /><//>`}`;
}

function History({ board: { board, definition }, name, windows, stamp }) {
  const [window, setWindow] = useState(windows[0].name);
  const url = `${pathOf("boards", board, "history", name)}?${new URLSearchParams({ window, limit: PERIODS })}`;
  const { data, problem } = usePolled(() => get(url), EVERY_MS, `${url} ${stamp}`);
  const stored = data?.periods.filter((period) => period.stored) ?? [];
  const first = stored.findIndex(({ score }) => score !== null && (score !== 0 || !COUNTING.includes(definition.rule)));
  const periods = first < 0 ? [] : stored.slice(first);
  const column = definition.columns?.[0].name;
  const history = {
    labels: periods.map((period) => period.window.slice(window.length + 1)),
    score: periods.map(({ score }) => (column && score ? score[column] : score)),
  };
  const columns = [
    ["period", (period) => windowWords(period.window), "name"],
    ["value", ({ score, hidden }) => (hidden || score === null ? "–" : scoreText(score)), "number"],
  ];
  return html`
    ${windows.length > 1 && html`<${Choice} label="Period" value=${window} set=${setWindow}
      options=${windows.map((its) => [its.name, windowWords(its.name)])} />`}
    <${ProblemBox} problem=${problem} />
    ${data && !periods.length && html`<p class="note">${stored.some((period) => period.hidden)
      ? "The history is hidden by a ban or a disqualification."
      : `No values in the last ${PERIODS} periods.`}</p>`}
    ${periods.length > 0 && html`
      <${Graph} title="History" of=${`${column ?? board} per ${windowWords(window)}`} show=${number}
        lines=${{ value: "score" }} history=${history} />
      <${Card} title="History as a table">
        <${Table} columns=${columns} rows=${periods.toReversed()} keyOf=${(period) => period.window} /><//>`}`;
}
