// Tells a moderator that a member was merged, so that its player has another ID.
import { html } from "./html.js";

const LABELS = { out: "merged out", in: "merged in", both: "merged in and out", unknown: "merge unknown" };
const NOTICES = {
  out: (verb) => `This ID was merged into another one. ${verb} that ID too.`,
  in: (verb) => `Another ID was merged into this one. ${verb} that ID too.`,
  both: (verb) => `This ID was merged into another one, and another into it. ${verb} those IDs too.`,
  unknown: (verb) => `Could not check whether this ID was merged. If so, ${verb.toLowerCase()} the other ID too.`,
};

// Whether the player may have continued under another ID. "in" is normal for any account that began as a guest.
export const mayHaveMoved = (merged) => Boolean(merged) && merged !== "in";

export const MergeTag = ({ merged }) => merged
  && html` <span class=${mayHaveMoved(merged) ? "tag warning" : "tag"}>${LABELS[merged]}</span>`;

// `verb` is the action that the other ID needs too, such as "Ban".
export const MergeNotice = ({ merged, verb }) => merged && html`<p role="alert">
  <span class="tag warning">warning</span> ${NOTICES[merged](verb)} Look it up in your account database.</p>`;
