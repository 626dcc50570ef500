// Made by `make typescript` from 79337c71f3771fe2
export {};
