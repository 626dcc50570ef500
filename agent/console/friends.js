// Ranks a list of players relative to each other.
import { call, pathOf, useChange } from "./api.js";
import { html, useState } from "./html.js";
import { ProblemBox } from "./parts.js";
import { Ranks } from "./table.js";

export function Friends({ view: { board, window, noun } }) {
  const [result, setResult] = useState(null);
  const compare = useChange(async (text) => {
    setResult(null);
    const path = `${pathOf("boards", board, "among")}?profiles=true&window=${encodeURIComponent(window)}`;
    // Spaces around a name were usually pasted by accident, but an ID may really have them.
    const lines = text.split("\n").filter((line) => line.trim());
    const members = [...new Set(lines.flatMap((line) => [line, line.trim()]))];
    const ranking = await (await call("POST", path, { members })).json();
    const unranked = new Set(ranking.missing);
    const missing = lines.filter((line) => unranked.has(line) && unranked.has(line.trim()));
    setResult({ ...ranking, missing: [...new Set(missing.map((line) => line.trim()))] });
  });
  const submit = (event) => {
    event.preventDefault();
    compare.run(event.target.members.value);
  };
  return html`
    <form onSubmit=${submit}>
      <label>Names, one per line <textarea name="members" spellcheck="false" required /></label>
      <button aria-busy=${compare.busy}>Compare</button>
    </form>
    <${ProblemBox} problem=${compare.problem} />
    ${result?.total > 0 && html`<${Ranks} entries=${result.entries} noun=${noun} />`}
    ${result?.missing.length > 0 && html`<p>Not ranked: ${result.missing.map((name, index) =>
      html`${index > 0 && ", "}<bdi>${name}</bdi>`)}</p>`}`;
}
