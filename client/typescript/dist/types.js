// Made by `make typescript` from 6f8035f0d462bd88
export {};
