export { type Chart, STOPPED, tasksOnEntry, toChart } from "./chart";
export { Diagram } from "./Diagram";
export { toFigures } from "./figures";
export { ProcessMap } from "./ProcessMap";
