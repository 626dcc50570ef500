// The agent's statement of what a change of a board destroys or hides.
import { html } from "./html.js";

// `losses` is missing during an upgrade, if an older agent or shard has handled the request.
export function Losses({ losses }) {
  if (!losses) return html`<p role="alert">The losses are unknown: an agent of version 0.9 or older does not state them.</p>`;
  if (losses.items.length === 0) return null;
  return html`<section aria-label="Losses">
    <strong>Losses in every region:</strong>
    <ul>${losses.items.map(({ message }) => html`<li>${message}</li>`)}</ul>
    ${losses.advice.map((text) => html`<p>${text}</p>`)}
  </section>`;
}
