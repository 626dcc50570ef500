// The board form's time windows: calendar periods, seasons and sliding windows.
import { Choice, DurationField, Field, Kept, SmallButton, editing } from "./fields.js";
import { html, useState } from "./html.js";
import { capitalized, windowWords } from "./words.js";
import { ZONES, fromWallClock, isKnownZone, toWallClock } from "./zones.js";

const WINDOWS_MAX = 8;
const CALENDAR = ["all", "hour", "day", "week", "month", "year"];
const WEEKDAYS = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"]
  .map((day) => [day, capitalized(day)]);
const HOURS = Array.from({ length: 24 }, (_, hour) => [hour, `${String(hour).padStart(2, "0")}:00`]);
const ARROWS = [[false, "not kept"], [true, "since yesterday"]];
const ZONE_OPTIONS = ZONES.map((zone) => [zone, zone]);

// `stored` are the board's current windows. If `fixed`, their boundaries cannot be edited.
export function WindowFields({ windows, stored, fixed, ofFamily, set }) {
  const named = (list, name) => list.find((window) => window.name === name);
  // A window that was removed by mistake returns with all its options.
  const add = (name) => set([...windows, (!named(windows, name) && named(stored, name)) || { name }]);
  const names = [...new Set([...CALENDAR, ...stored.map(({ name }) => name)])];
  const additions = [
    ...names.filter((name) => !named(windows, name)).map((name) => [name, windowWords(name)]),
    ["season:", "season"],
    ...(ofFamily ? [] : [["last:", "sliding window"]]),
  ];
  return html`<fieldset>
    <legend>Time windows</legend>
    ${windows.map((window, index) => html`<${Window} key=${index} window=${window} ofFamily=${ofFamily}
      ...${editing(windows, index, (rest = []) => set(rest))}
      disabled=${fixed && Boolean(named(stored, window.name))}
      makeDefault=${index > 0 && (() => set([window, ...windows.toSpliced(index, 1)]))} />`)}
    ${windows.length < WINDOWS_MAX && html`<div class="buttons">${additions.map(([name, text]) => html`
      <${SmallButton} key=${name} aria-label=${`Add ${text}`} click=${() => add(name)}>+ ${text}<//>`)}
    </div>`}
  </fieldset>`;
}

// A window with the stored values of the options whose controls `fixed` disables.
export function withStoredBounds(window, stored) {
  if (!stored || window.name === "all") return window;
  const { zone, reset_hour: hour, week_start: weekday, start, end, every, duration } = stored;
  if (!start) return { ...window, zone, reset_hour: hour, week_start: weekday };
  // Another time zone has moved a season's end together with its start.
  const hasMoved = Date.parse(window.start) !== Date.parse(start) || window.every !== every;
  return { ...window, zone, start, every, duration, ...(hasMoved && { end }) };
}

function Window({ window, change, remove, makeDefault, disabled, ofFamily }) {
  const { name, zone, week_start: weekday, reset_hour: hour, keep_yesterday: keeps, keep, ...others } = window;
  const { start, end, every, duration, ...notOfSeason } = others;
  const [kind] = name.split(":");
  const title = windowWords(name).trim();
  const hasDays = ["day", "week", "month", "year"].includes(kind) || /^last:\d+d$/.test(name);
  const onlyForArrows = ["all", "season"].includes(kind); // its reset hour, and the zone unless it repeats
  const setKeeps = (value) => change({
    keep_yesterday: value || undefined,
    ...(!value && onlyForArrows && { reset_hour: undefined, zone: every ? zone : undefined }),
  });
  const suffix = {
    value: name.slice(kind.length + 1),
    set: (text = "") => change({ name: `${kind}:${text}` }),
    required: true,
  };
  return html`<section class="item" aria-label=${title}>
    <div class="heading">
      <strong>${title} ${!makeDefault && html`<span class="tag muted">default</span>`}</strong>
      ${makeDefault && html`<${SmallButton} click=${makeDefault}>Make default<//>`}
      <${SmallButton} click=${remove}>Remove<//>
    </div>
    <div class="fields">
      ${kind === "season" && html`
        <${Field} label="Season name" maxlength="32" ...${suffix} />
        <${Season} key=${disabled} window=${window} change=${change} disabled=${disabled} />`}
      ${kind === "last" && html`<${Field} label="Length" placeholder="such as 7d or 24h" ...${suffix} />`}
      ${(kind === "all" ? keeps : kind !== "season") && html`<${Choice} label="Time zone" value=${zone ?? "UTC"}
        options=${ZONE_OPTIONS} disabled=${disabled && !onlyForArrows} set=${(value) => change({ zone: value })} />`}
      ${(hasDays || hour > 0 || (keeps && onlyForArrows)) && html`<${Choice} label="Reset hour" value=${hour ?? 0}
        options=${HOURS} disabled=${disabled && !onlyForArrows} set=${(value) => change({ reset_hour: value || undefined })} />`}
      ${!["hour", "day"].includes(kind) && (keeps || !ofFamily) && html`<${Choice} label="Rank changes" value=${Boolean(keeps)}
        options=${ARROWS} set=${setKeeps} />`}
      ${kind === "week" && html`<${Choice} label="First day" value=${weekday ?? "monday"}
        options=${WEEKDAYS} disabled=${disabled} set=${(value) => change({ week_start: value })} />`}
      ${!["all", "last"].includes(kind) && html`<${DurationField} label="Keep scores for" value=${keep}
        placeholder="default; such as 90d" set=${(value) => change({ keep: value })} />`}
    </div>
    <${Kept} options=${kind === "season" ? notOfSeason : others} />
  </section>`;
}

// A season stores a zone if it repeats or has arrows. Otherwise the zone just says how to read the times.
function Season({ window, change, disabled }) {
  const { start, end, every, duration, zone: storedZone, keep_yesterday: keeps } = window;
  const [inputZone, setInputZone] = useState("UTC");
  const zone = every || keeps ? storedZone ?? "UTC" : inputZone;
  const usable = (name) => (isKnownZone(name) ? name : "UTC");
  const shownZone = usable(zone);
  const setZone = (value) => {
    const moved = (instant) => fromWallClock(toWallClock(instant, shownZone), usable(value));
    setInputZone(value);
    change({ zone: every || keeps ? value : undefined, start: moved(start), end: moved(end) });
  };
  const setEvery = (value) => {
    setInputZone(zone);
    change({ every: value, zone: value || keeps ? zone : undefined });
  };
  const time = {
    type: "datetime-local",
    step: "any",
    max: "9999-12-31T00:00",
    disabled,
    parse: (text) => fromWallClock(text, shownZone),
    format: (instant) => toWallClock(instant, shownZone),
  };
  const inUtc = shownZone === zone ? "" : " (UTC)";
  return html`
    <${Choice} label="Time zone" value=${zone} options=${ZONE_OPTIONS} disabled=${disabled} set=${setZone} />
    <${Field} key=${`start ${zone}`} label=${`Start${inUtc}`} value=${start} required ...${time}
      set=${(value) => change({ start: value })} />
    <${Field} key=${`end ${zone}`} label=${`${every ? "Stop repeating" : "End"}${inUtc}`} value=${end}
      required=${!every} ...${time} disabled=${false} set=${(value) => change({ end: value })} />
    <${DurationField} label="Repeat every" value=${every} placeholder="never; such as 7d"
      disabled=${disabled} set=${setEvery} />
    ${(every || duration) && html`<${DurationField} label="Each lasts" value=${duration}
      placeholder="until the next" disabled=${disabled} set=${(value) => change({ duration: value })} />`}`;
}
