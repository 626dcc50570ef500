// A player's profile: its display name and data, and the form that changes them.
import { get, pathOf, useChange, usePolled } from "./api.js";
import { html } from "./html.js";
import { ProblemBox } from "./parts.js";

const EVERY_MS = 10_000;

async function loadProfile(member) {
  try {
    return await get(pathOf("profiles", member));
  } catch (problem) {
    if (problem.code === "unknown_profile") return null;
    throw problem;
  }
}

// `data` is null without a profile, and undefined if it is unknown or the token cannot read it.
export const useProfile = (member, mayRead) =>
  usePolled(async () => (mayRead ? loadProfile(member) : undefined), EVERY_MS, member);

export const DisplayName = ({ profile }) => profile && html`
  <p>Display name: <strong><bdi>${profile.name}</bdi></strong>
    ${profile.data != null && html`${" "}<code>${JSON.stringify(profile.data)}</code>`}</p>`;

// `change` sends a write, and `changed` is called after it.
export function ProfileForm({ member, profile, change, changed }) {
  const saving = useChange(async (method, body) => {
    await change(method, pathOf("profiles", member), body);
    changed();
  });
  const submit = (event) => {
    event.preventDefault();
    saving.run("PUT", { name: event.target.display.value, data: profile?.data });
  };
  return html`
    <form onSubmit=${submit}>
      <label>Display name
        <input name="display" key=${profile?.name} defaultValue=${profile?.name} required /></label>
      <button aria-busy=${saving.busy}>Save name</button>${" "}
      ${profile && html`<button type="button" class="quiet" onClick=${() => saving.run("DELETE")}>
        Delete profile</button>`}
    </form>
    <${ProblemBox} problem=${saving.problem} />`;
}
