// The board form's bands and groupings.
import { Choice, Field, Kept, NumberField, SmallButton, editing } from "./fields.js";
import { html } from "./html.js";

const BANDS_MAX = 16;
const GROUPINGS_MAX = 4;
const BOUNDS = [
  ["top", "top ranks"],
  ["top_percent", "top percent"],
  ["bottom", "bottom ranks"],
  ["bottom_percent", "bottom percent"],
];

export function BandFields({ bands, set }) {
  return html`
    ${bands.map((band, index) => html`
      <${Band} key=${index} band=${band} number=${index + 1} ...${editing(bands, index, set)}
        raise=${index > 0 && (() => set(bands.toSpliced(index - 1, 2, band, bands[index - 1])))} />`)}
    ${bands.length < BANDS_MAX && html`<div class="buttons">
      <${SmallButton} aria-label="Add band" click=${() => set([...bands, { name: "", top: null }])}>+ band<//>
    </div>`}`;
}

// An empty amount is null, which keeps the chosen bound.
function Band({ band, number, change, remove, raise }) {
  const [bound] = BOUNDS.find(([name]) => band[name] != null) ?? BOUNDS.find(([name]) => name in band) ?? BOUNDS[0];
  return html`<section class="fields band" aria-label=${`band ${number}`}>
    <${Field} label="Band" value=${band.name} required set=${(name = "") => change({ name })} />
    <${Choice} label="Covers" value=${bound} options=${BOUNDS}
      set=${(other) => change({ [bound]: undefined, [other]: band[bound] ?? null })} />
    <${NumberField} label=${bound.endsWith("percent") ? "Percent" : "Ranks"} value=${band[bound]} required
      set=${(amount = null) => change({ [bound]: amount })} />
    <div class="buttons">
      <${SmallButton} disabled=${!raise} click=${raise || undefined}>Move up<//>
      <${SmallButton} click=${remove}>Remove<//>
    </div>
  </section>`;
}

export function GroupingFields({ groupings, set }) {
  return html`
    ${groupings.map((grouping, index) => html`
      <${Grouping} key=${index} grouping=${grouping} ...${editing(groupings, index, set)} />`)}
    ${groupings.length < GROUPINGS_MAX && html`<div class="buttons">
      <${SmallButton} aria-label="Add grouping" click=${() => set([...groupings, { name: "" }])}>+ grouping<//>
    </div>`}`;
}

function Grouping({ grouping: { name, size, bands, ...others }, change, remove }) {
  const title = `grouping ${name}`.trim();
  return html`<section class="item" aria-label=${title}>
    <div class="heading"><strong>${title}</strong><${SmallButton} click=${remove}>Remove<//></div>
    <div class="fields">
      <${Field} label="Grouping name" value=${name} required maxlength="32" placeholder="such as country"
        set=${(text = "") => change({ name: text })} />
      <${NumberField} label="Division size" value=${size} step="1" placeholder="no divisions"
        set=${(value) => change({ size: value })} />
    </div>
    <${Kept} options=${others} />
    <${BandFields} bands=${bands ?? []} set=${(value) => change({ bands: value })} />
  </section>`;
}
