// Made by `make typescript` from b13f4be06d31c980
/** Finds a member's shard as agents do: see agent/shards.py. */
/** Every shard count divides this one, so members that share one of 64 shards always share a shard. */
export declare const SHARDS_MAX = 64;
export declare function shardOf(member: string, count: number): number;
/**
 * The region's number of shards. With shards, a position is SHARD:INC-SEQ-LSN, and the LSN has one
 * leading zero per doubling of the count.
 */
export declare function shardCount(position: string): number;
