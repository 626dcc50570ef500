// A player's profile: its display name and data, and the form that changes them.
import { get, pathOf, useChange, usePolled } from "./api.js";
import { html } from "./html.js";
import { Card, ProblemBox } from "./parts.js";

const EVERY_MS = 10_000;

async function loadProfile(member) {
  try {
    return { profile: await get(pathOf("profiles", member)) };
  } catch (problem) {
    if (["unknown_profile", "member_erased"].includes(problem.code)) return { profile: null };
    throw problem;
  }
}

// `change` sends a write; it is false if the token cannot change profiles.
export function DisplayName({ member, change }) {
  const { data, reload } = usePolled(() => loadProfile(member), EVERY_MS, member);
  const saving = useChange(async (method, body) => {
    await change(method, pathOf("profiles", member), body);
    reload();
  });
  if (!data) return null; // the rest of the page reports an unreachable agent
  const { profile } = data;
  const submit = (event) => {
    event.preventDefault();
    saving.run("PUT", { name: event.target.display.value, data: profile?.data });
  };
  return html`
    ${profile && html`<p>Display name: <strong><bdi>${profile.name}</bdi></strong>
      ${profile.data != null && html`${" "}<code>${JSON.stringify(profile.data)}</code>`}</p>`}
    ${change && html`<${Card} key="profile" title="Edit the profile">
      <form onSubmit=${submit}>
        <label>Display name
          <input name="display" key=${profile?.name} defaultValue=${profile?.name} required /></label>
        <button aria-busy=${saving.busy}>Save name</button>${" "}
        ${profile && html`<button type="button" class="quiet" onClick=${() => saving.run("DELETE")}>
          Delete profile</button>`}
      </form>
      <${ProblemBox} problem=${saving.problem} />
    <//>`}`;
}
