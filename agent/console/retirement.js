// Retires a board, or resets one board of a family, after a preview of its losses.
import { call, pathOf } from "./api.js";
import { html } from "./html.js";
import { Losses, OutdatedPreview, confirmPreview } from "./losses.js";
import { announce } from "./notice.js";
import { ForGood } from "./parts.js";
import { boardLink } from "./words.js";

function Previewed({ method, path, tag, button, done }) {
  const send = async (query) => (await call(method, path + query, undefined, { "If-Match": tag })).json();
  const look = () => send("?preview=true");
  const show = (preview) => html`<${OutdatedPreview} preview=${preview} />
    ${preview.losses.items.length === 0 && html`<p>It has no scores, final standings or tiers to lose.</p>`}
    <${Losses} losses=${preview.losses} />`;
  const confirm = async (preview, setPreview) => {
    const result = await confirmPreview(send, preview);
    if (result.preview) setPreview(result);
    else done();
  };
  return html`<${ForGood} button=${button} look=${look} show=${show} change=${confirm} />`;
}

export function Retirement({ board: { board, family }, tag }) {
  const done = () => announce(`${board} was retired.`, family ? boardLink(family) : "#/boards");
  return html`<p>A retired board serves no ranks and rejects entries. This cannot be undone: if it is
      ${family ? " reopened" : " defined again"}, it starts empty.</p>
    <${Previewed} method="DELETE" path=${pathOf("boards", board)} tag=${tag} button=${`Retire ${board}`} done=${done} />`;
}

// A reset also reopens a retired board of a family.
export function FamilyBoardReset({ board: { board, family, retired }, tag, changed }) {
  const done = () => {
    changed();
    announce(`${board} was ${retired ? "reopened" : "reset"}.`);
  };
  return html`<p>The board starts empty in every region. The other boards of ${family} keep their scores.</p>
    <${Previewed} method="POST" path=${pathOf("boards", board, "reset")} tag=${tag}
      button=${`${retired ? "Reopen" : "Reset"} ${board}`} done=${done} />`;
}
