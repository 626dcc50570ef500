// Top members that far exceed their own certified history, to review before paying prizes.
import { get, pathOf, usePolled } from "./api.js";
import { actionColumn } from "./final.js";
import { html, useState } from "./html.js";
import { PAGE, Pager, usePaging } from "./paging.js";
import { PlayerLink, ProblemBox, Table } from "./parts.js";
import { Excluded } from "./table.js";
import { boardLink, number, plural, scoreText, windowWords } from "./words.js";

const everyMs = (page) => (page ? 60_000 : 5_000);

// The list reloads when `stamp` changes. `disqualify` is false without the permission.
export function Jumps({ view: { board, window, noun }, stamp, disqualify }) {
  const paging = usePaging();
  const [percent, setPercent] = useState("");
  const options = new URLSearchParams({ window, profiles: true, limit: PAGE, ...(percent && { percent }) });
  const url = `${pathOf("boards", board, "jumps")}?${options}&${paging.query || "offset=0"}`;
  const { data: page, problem } = usePolled(() => get(url), everyMs, `${url} ${stamp}`);
  if (page && !page.history.length) return html`<p>There is no recent certified window to compare with.</p>`;
  const submit = (event) => {
    event.preventDefault();
    setPercent(event.target.percent.value);
    paging.turn("");
  };
  const earlier = (row) => (row.new ? html`<span class="tag">new</span>` : html`${scoreText(row.best)} in${" "}
    <a href=${boardLink(board, { window: row.best_window, member: row.member })}>${windowWords(row.best_window)}</a>`);
  const columns = [
    ["rank", (row) => number(row.rank), "narrow"],
    [noun, (row) => html`<${PlayerLink} name=${row.member} profile=${row.profile} /><${Excluded} row=${row} />`, "name"],
    ["score", (row) => scoreText(row.score), "number"],
    ["earlier best", earlier, "detail"],
    ["better by", (row) => !row.new && `${number(row.percent)}%`, "detail"],
    disqualify && actionColumn(disqualify),
  ];
  return html`
    <${ProblemBox} problem=${problem} />
    ${page && html`<p>${summary(page, noun)}</p>`}
    <form class="jump" onSubmit=${submit}>
      <input name="percent" type="number" min="1" aria-label="Least improvement in percent" placeholder="%" />
      <button class="quiet">Set threshold</button>
    </form>
    ${page?.entries.length > 0 && html`<${Table} columns=${columns} rows=${page.entries} keyOf=${(row) => row.member} stacks />`}
    <${Pager} page=${page} paging=${paging} />`;
}

function summary({ flagged, history, members, percent, reviewed, total }, noun) {
  return `${plural(flagged, "jump")} of ${number(percent)}% or more and ${plural(total - flagged, `new ${noun}`)}`
    + ` in the overall top ${number(reviewed)} of ${number(members)}, compared with`
    + ` ${plural(history.length, "certified window")}. Flagged scores still count.`;
}
