// Retires a board, after a preview of its losses.
import { call, pathOf } from "./api.js";
import { html } from "./html.js";
import { Losses, OutdatedPreview, confirmPreview } from "./losses.js";
import { announce } from "./notice.js";
import { ForGood } from "./parts.js";

export function Retirement({ board: { board }, tag }) {
  const send = async (query) => (await call("DELETE", pathOf("boards", board) + query, undefined, { "If-Match": tag })).json();
  const look = () => send("?preview=true");
  const show = (preview) => html`<${OutdatedPreview} preview=${preview} />
    ${preview.losses.items.length === 0 && html`<p>It has no scores, final standings or tiers to lose.</p>`}
    <${Losses} losses=${preview.losses} />`;
  const retire = async (preview, setPreview) => {
    const result = await confirmPreview(send, preview);
    if (result.preview) setPreview(result);
    else announce(`${board} was retired.`, "#/boards");
  };
  return html`<p>A retired board serves no ranks and rejects entries. This cannot be undone: if it is defined again, it starts empty.</p>
    <${ForGood} button=${`Retire ${board}`} look=${look} show=${show} change=${retire} />`;
}
