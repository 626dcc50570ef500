// Made by `make typescript` from c206ea3a1d3fb740
export {};
