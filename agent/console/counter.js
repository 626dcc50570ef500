// One counter: its value, the forms that set and delete it, and each region's share.
import { Problem, call, exactJson, get, getExact, pathOf, useChange, usePolled } from "./api.js";
import { Breakdown } from "./breakdown.js";
import { html, useState } from "./html.js";
import { Card, ForGood, ProblemBox } from "./parts.js";
import { Standing } from "./player.js";
import { COUNTERS, itemLink, number } from "./words.js";

const EVERY_MS = 2_000;
const BANS_EVERY_MS = 10_000;

export function Counter({ board, name, caller }) {
  const path = pathOf("counters", name);
  const [outcome, setOutcome] = useState(null); // of the last change
  const { data: counter, problem, reload } = usePolled(() => getExact(path), EVERY_MS);
  const change = async (method, body) => {
    setOutcome({ method, ...(await exactJson(await call(method, path, body))) });
    reload();
  };
  const isMissing = counter?.exists === false;
  const look = async () => [`the value ${number((await getExact(path)).value)}; later increments count from 0`];
  return html`
    <p class="back"><a href=${itemLink(COUNTERS, "")}>← counters</a></p>
    <h1><bdi>${name}</bdi></h1>
    <${ProblemBox} problem=${problem} />
    ${counter && html`
      <article>
        <output class="value" aria-label="Current value" aria-live="off">
          ${isMissing ? "No such counter" : number(counter.value)}</output>
        ${isMissing && html`<p class="note">It was never written, or it was deleted. Programs read it as 0.</p>`}
        ${outcome && html`<p role="status">${outcomeText(outcome)}</p>`}
        ${caller.scopes.includes("write") && html`
          <${SetForm} set=${(body) => change("PUT", body)} />
          ${!isMissing && html`<${ForGood} key=${outcome?.position} preview="Delete…" button="Delete this counter"
            look=${look} change=${() => change("DELETE")} />`}`}
      </article>
      ${caller.scopes.includes("admin") && html`<${Bans} name=${name} />`}
      <${Card} title="Value by region"><${Breakdown} board=${board} member=${name} ranks=${outcome} /><//>`}`;
}

function SetForm({ set }) {
  const setting = useChange((form) => set({ value: parseValue(form.get("value").trim()), reason: form.get("reason") }));
  const submit = (event) => {
    event.preventDefault();
    setting.run(new FormData(event.target));
  };
  return html`
    <form class="fields inline" onSubmit=${submit}>
      <label>New value <input name="value" autocomplete="off" required /></label>
      <label>Reason (optional) <input name="reason" maxlength="256" /></label>
      <button aria-busy=${setting.busy}>Set</button>
    </form>
    <${ProblemBox} problem=${setting.problem} />`;
}

// Checks the text, because `Number` would round a long value and accept forms such as "0x10".
function parseValue(text) {
  const isInteger = /^[+-]?\d+$/.test(text);
  if (isInteger && Number.isSafeInteger(Number(text))) return Number(text);
  throw new Problem({
    code: "malformed",
    detail: `“${text}” is ${isInteger ? "out of range" : "not an integer"}.`,
    hint: `Enter an integer within ±${Number.MAX_SAFE_INTEGER}, without separators.`,
  });
}

function outcomeText({ method, changed, previous, value }) {
  if (!changed) return "Nothing changed.";
  return method === "DELETE" ? `Deleted. The value was ${number(previous)}.` : `Set: ${number(previous)} → ${number(value)}`;
}

// A ban of the counter's name hides it in the ranking, so it is shown here and can be lifted.
function Bans({ name }) {
  const query = new URLSearchParams({ board: COUNTERS, member: name });
  const { data, problem, reload } = usePolled(() => get(`v1/bans?${query}`), BANS_EVERY_MS);
  const change = async (method, path) => {
    await call(method, path);
    reload();
  };
  return html`<${ProblemBox} problem=${problem} />
    ${data?.bans.map((ban) => html`<${Standing} key=${ban.board ?? ""} ban=${ban} change=${change} />`)}`;
}
