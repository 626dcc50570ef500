/** Finds a member's shard as agents do: see agent/shards.py. */

/** Every shard count divides this one, so members that share one of 64 shards always share a shard. */
export const SHARDS_MAX = 64;
const CRC16_XMODEM_POLYNOMIAL = 0x1021;

const encoder = new TextEncoder();

export function shardOf(member: string, count: number): number {
  if (count === 1) return 0;
  let crc = 0;
  for (const byte of encoder.encode(member)) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = ((crc << 1) ^ (crc & 0x8000 ? CRC16_XMODEM_POLYNOMIAL : 0)) & 0xffff;
  }
  return crc % count;
}

/**
 * The region's number of shards. With shards, a position is SHARD:INC-SEQ-LSN, and the LSN has one
 * leading zero per doubling of the count.
 */
export function shardCount(position: string): number {
  const zeros = /:.*-(0+)[0-9a-f]+$/.exec(position)?.[1] ?? "";
  return Math.min(2 ** zeros.length, SHARDS_MAX);
}
