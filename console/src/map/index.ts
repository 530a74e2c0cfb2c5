export { type Chart, COMPENSATED, relevantState, tasksOnEntry, toChart } from "./chart";
export { Diagram } from "./Diagram";
export { toFigures } from "./figures";
export { ProcessMap } from "./ProcessMap";
