export { type Chart, toChart } from "./chart";
export { Diagram } from "./Diagram";
export { ProcessMap } from "./ProcessMap";
