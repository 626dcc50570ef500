// Made by `make typescript` from e8da32bedbc3e092
/** Finds a member's shard as agents do: see agent/shards.py. */
/** Every shard count divides this one, so members that share one of 64 shards always share a shard. */
export declare const SHARDS_MAX = 64;
export declare function shardOf(member: string, count: number): number;
/**
 * The region's number of shards, or `SHARDS_MAX` if the agent is too old to state it. With shards, a
 * position is SHARD:INC-SEQ-LSN, and the LSN has one leading zero per doubling of the count.
 */
export declare function shardCount(position: string): number;
