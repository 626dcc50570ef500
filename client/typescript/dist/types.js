// Made by `make typescript` from 457e966d2ee18202
export {};
