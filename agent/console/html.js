// Preact, its hooks and htm, for all modules of the console.
import htm from "./htm.js";
import { h } from "./preact.js";

export { createContext, render } from "./preact.js";
export * from "./preact-hooks.js";
export const html = htm.bind(h);
