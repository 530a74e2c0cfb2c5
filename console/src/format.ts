import { QuorateError } from "quorate";

const counts = new Intl.NumberFormat("en-US");
const significant = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });
const times = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** Formats an integer, as in `10,685`. */
export const formatCount = (count: number) => counts.format(count);

/** Formats a count and its noun, as in `1 instance` or `2 instances`. */
export const plural = (count: number, noun: string) =>
  `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;

/** Formats a measured value with three significant digits, or as an integer if it has more. */
export const formatNumber = (value: number) =>
  value >= 1000 ? counts.format(Math.round(value)) : significant.format(value);

const UNITS = [
  ["d", 86_400_000],
  ["h", 3_600_000],
  ["min", 60_000],
  ["s", 1000],
  ["ms", 1],
] as const;

/** Formats milliseconds in one unit, as in `43 min` or `7.4 d`. */
export function formatDuration(ms: number): string {
  const [unit, size] = UNITS.find(([, size]) => ms >= size) ?? ["ms", 1];
  const value = Math.max(0, ms) / size;
  return `${counts.format(value < 10 ? Math.round(value * 10) / 10 : Math.round(value))} ${unit}`;
}

/** Formats microseconds as milliseconds. */
export const formatMicros = (us: number) => `${formatNumber(us / 1000)} ms`;

/** Formats bytes in a binary unit, as in `1.5 MiB`. */
export function formatBytes(bytes: number): string {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${formatNumber(bytes / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** Formats milliseconds since the Unix epoch in the browser's time zone. */
export const formatTime = (ms: number) => times.format(ms);

/** Formats a value of a context or a payload. Only strings are not shown as JSON. */
export const formatValue = (value: unknown) =>
  typeof value === "string" ? value : (JSON.stringify(value) ?? "");

/** Describes an error, and says so if a write may have been applied in spite of it. */
export function describeError(error: unknown): string {
  if (!(error instanceof QuorateError)) return error instanceof Error ? error.message : `${error}`;
  const text = `${error.detail} (${error.rejection?.error_code ?? error.code})`;
  return error.applied === "unknown" ? `The change may have been applied: ${text}` : text;
}
