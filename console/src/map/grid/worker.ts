import { draw } from "./draw";

self.onmessage = ({ data }) => self.postMessage(draw(data));
