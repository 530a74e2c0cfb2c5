// Measures and wraps text before the layout. The sizes match those in map.css.

import type { Transition } from "./chart";
import type { Arrow } from "./graph";

export const NAME_FONT = "600 14px";
export const LABEL_FONT = "500 12px";
export const FIGURE_FONT = "600 12px";

const MAX_LABEL_WIDTH = 130;
const MAX_TRIGGERS = 4;
const MAX_GUARD_CHARS = 80;

const context = document.createElement("canvas").getContext("2d");
const family = () => getComputedStyle(document.body).fontFamily;

/** Resolves when text can be measured in the font that will show it. */
export const loadFont = () => document.fonts.load(`${NAME_FONT} ${family()}`).catch(() => {});

/** The width of the longest line, in pixels. */
export function measure(lines: string[], font: string): number {
  if (!context) throw new Error("the browser cannot measure text");
  context.font = `${font} ${family()}`;
  return Math.ceil(Math.max(0, ...lines.map((line) => context.measureText(line).width)));
}

/** Breaks after spaces, `_` and `-`. A longer word gets a longer line. */
export function wrap(text: string, font: string, width: number): string[] {
  const lines = [""];
  for (const word of text.replace(/\s+/g, " ").split(/(?<=[ _-])/)) {
    const line = lines.pop() ?? "";
    const fits = !line || measure([(line + word).trimEnd()], font) <= width;
    lines.push(...(fits ? [line + word] : [line, word]));
  }
  return lines.map((line) => line.trimEnd());
}

export interface Line {
  text: string;
  kind: "event" | "automatic" | "guard";
}

/** The triggers and guards of an arrow. What does not fit is counted, and left to the details. */
export function captionOf(arrow: Arrow): Line[] {
  const transitions: Pick<Transition, "label" | "kind" | "guard">[] = arrow.declared
    ? arrow.transitions
    : arrow.causes.map((label) => ({ label, kind: "event" }));
  const lines = (text: string, kind: Line["kind"]) =>
    wrap(text, LABEL_FONT, MAX_LABEL_WIDTH).map((text) => ({ text, kind }));
  const shown = transitions.length > MAX_TRIGGERS ? MAX_TRIGGERS - 1 : MAX_TRIGGERS;
  return [
    ...transitions
      .slice(0, shown)
      .flatMap(({ label, kind, guard }) => [
        ...lines(label, kind === "event" ? "event" : "automatic"),
        ...(guard
          ? lines(`[${guard.length > MAX_GUARD_CHARS ? "long guard" : guard}]`, "guard")
          : []),
      ]),
    ...(transitions.length > shown ? lines(`+${transitions.length - shown} more`, "guard") : []),
  ];
}
