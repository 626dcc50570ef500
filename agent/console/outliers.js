// Scores that are far better than the rest of a window, for an operator to review.
import { get, pathOf, usePolled } from "./api.js";
import { html } from "./html.js";
import { PAGE, Pager, usePaging } from "./paging.js";
import { ProblemBox } from "./parts.js";
import { Ranks } from "./table.js";
import { number, plural } from "./words.js";

const EVERY_MS = 10_000;

async function loadOutliers({ board, window }, query) {
  const options = new URLSearchParams({ window, profiles: true, limit: PAGE });
  const page = await get(`${pathOf("boards", board, "outliers")}?${options}&${query || "offset=0"}`);
  return { ...page, total: page.flagged };
}

export function Outliers({ view }) {
  const paging = usePaging();
  const { data: page, problem } = usePolled(() => loadOutliers(view, paging.query), EVERY_MS, paging.query);
  const distance = ["distance", ({ beyond }) => `${number(Math.round(beyond * 10) / 10)}×`, "number"];
  return html`
    <${ProblemBox} problem=${problem} />
    ${page && html`<p>${summary(page, view.noun)}</p>`}
    ${page?.entries.length > 0 && html`
      <${Ranks} entries=${page.entries} noun=${view.noun} extra=${distance} />
      <p class="note">Distance is measured from the middle half, in multiples of ${number(page.rule.spread)}.
        ${" "}Flagged scores still count.</p>`}
    <${Pager} page=${page} paging=${paging} />`;
}

function summary({ flagged, rule: { column, fence, members, members_min: least, order, q1, q3 } }, noun) {
  if (fence === null) return `Finding outliers needs ${plural(least, noun)}; this window has ${number(members)}.`;
  const count = flagged ? plural(flagged, "outlier") : "No outliers";
  return `${count} among ${plural(members, noun)}. The middle half has ${number(q1)} to ${number(q3)};`
    + ` ${column ?? "a score"} ${order === "low" ? "below" : "above"} ${number(fence)} is flagged.`;
}
