// Made by `make typescript` from ddb81b17bf01ec69
export {};
