export interface Point {
  x: number;
  y: number;
}

export interface Size {
  width: number;
  height: number;
}

export type Box = Point & Size;

/** A state. The size of a parent is that of its title. */
export interface Shape extends Size {
  id: string;
  isParent: boolean;
  /** The ids of the parents that contain it. */
  ancestors: string[];
}

/** An arrow. If `from` is no shape, it is a start dot, which is drawn next to `to`. */
export interface Link {
  id: string;
  from: string;
  to: string;
  label?: Size;
  /** Whether it is on the usual way through the machine. */
  isMain: boolean;
}

export interface Problem {
  /** The space in which the map will be shown. */
  room: Size;
  /** Parents come before their children. */
  shapes: Shape[];
  links: Link[];
  /** The leaves on the usual way through the machine, in order. */
  mainPath: string[];
}

export interface Drawing extends Size {
  /** The shapes and the start dots. */
  boxes: Map<string, Box>;
  /** The corners of each link, from its source to its target. */
  lines: Map<string, { points: Point[]; label?: Box }>;
}
