export { type Chart, COMPENSATED, tasksOnEntry, toChart, UNDONE } from "./chart";
export { Diagram } from "./Diagram";
export { toFigures } from "./figures";
export { ProcessMap } from "./ProcessMap";
