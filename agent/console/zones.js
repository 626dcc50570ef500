// Converts between instants and the wall-clock time of an IANA time zone.

const DAY_MS = 86_400_000;
export const ZONES = [...new Set(["UTC", ...Intl.supportedValuesOf("timeZone")])];

// Whether this browser has the zone's rules; the agent may know more zones.
export function isKnownZone(zone) {
  try {
    return Number.isFinite(offsetMs(0, zone));
  } catch {
    return false;
  }
}

function offsetMs(ms, timeZone) {
  const text = new Intl.DateTimeFormat("en-US", { timeZone, timeZoneName: "longOffset" }).format(ms);
  const [, sign, hours = 0, minutes = 0, seconds = 0] = text.match(/GMT(?:([+\-−])(\d+):(\d+)(?::(\d+))?)?/);
  return (sign === "+" ? 1000 : -1000) * (3600 * hours + 60 * minutes + Number(seconds));
}

// An RFC 3339 time as the value of a datetime-local input; empty if it is missing or invalid.
export function toWallClock(instant, zone) {
  const ms = Date.parse(instant);
  if (Number.isNaN(ms)) return "";
  return new Date(ms + offsetMs(ms, zone)).toISOString().replace(/((:00)?\.000)?Z$/, "");
}

// The reverse. A time that occurs twice means the first, and a skipped one moves forward.
export function fromWallClock(text, zone) {
  const wall = Date.parse(`${text}Z`);
  if (!text || Number.isNaN(wall)) return undefined;
  const candidates = [-DAY_MS, DAY_MS].map((shift) => wall - offsetMs(wall + shift, zone));
  const ms = candidates.find((each) => each + offsetMs(each, zone) === wall) ?? candidates[0];
  return new Date(ms).toISOString().replace(".000Z", "Z");
}
