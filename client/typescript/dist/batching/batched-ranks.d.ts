// Made by `make typescript` from 9085aee8124f296e
import { type Query, type Transport } from "../http/transport.js";
/** `where` and `query` are those of the request that reads this rank alone. */
type RankRead = {
    board: string;
    member: string;
    where: string;
    query: Query;
};
/** Whether a batch has the read's options, and they certainly mean the same in JSON as in a URL. */
export declare function isMergeable({ board, query }: RankRead): boolean;
/** Reads ranks that wait for no write and count toward no player's limit. */
export declare class BatchedRanks {
    #private;
    constructor(transport: Transport);
    read(read: RankRead): Promise<any>;
    /** Send the reads that are waiting for others. */
    release(): void;
}
export {};
