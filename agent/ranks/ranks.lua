-- Reads one window from one or more shards atomically, with each shard's watermark and meta.
--
-- KEYS     watermark, sorted set and meta of each shard; for group steps, then each one's index keys
-- ARGV[1]  msgpack: {shard numbers, the window's declared b, steps}; see Step in sorted_sets.py
-- Returns  msgpack: {{packed watermark, packed meta, size} per shard, {parts} per step}
--
-- A step's parts from separate calls can be concatenated, which is how a cluster is read.
local call = redis.call
local shards, declared_b, steps = unpack(cmsgpack.unpack(ARGV[1]))
local heads, sets, by_shard = {}, {}, {}
local low, ties
for i, shard in ipairs(shards) do
  local watermark = call('HMGET', KEYS[3 * i - 2], 'ring', 'region', 'agent', 'log', 'lsn', 'as_of',
    'lease_until_ms')
  local meta = call('HMGET', KEYS[3 * i], 'b', 'ties', 'epoch_ms', 'tick_ms', 'order', 'generation',
    'shape', 'window', 'start_ms', 'end_ms', 'as_of', 'populated')
  local set = {shard = shard, key = KEYS[3 * i - 1], b = tonumber(meta[1]), size = 0}
  if watermark[1] and set.b then
    set.size = call('ZCARD', set.key)
    set.meta, set.index, set.states = KEYS[3 * i], KEYS[3 * #shards + 2 * i - 1], KEYS[3 * #shards + 2 * i]
    sets[#sets + 1], by_shard[shard] = set, set
    low, ties = meta[5] == 'low', meta[2]
  end
  heads[i] = {cmsgpack.pack(watermark), cmsgpack.pack(meta), set.size}
end
local shared = ties == 'shared'
local RANGE, RANK = low and 'ZRANGE' or 'ZREVRANGE', low and 'ZRANK' or 'ZREVRANK'

local function count_better(set, composite)
  if low then
    return call('ZCOUNT', set.key, '-inf', '(' .. composite)
  end
  return call('ZCOUNT', set.key, '(' .. composite, '+inf')
end

-- Compares the names of tied members by bytes; Lua's own operator depends on the locale.
local function precedes(a, b)
  for i = 1, math.min(#a, #b) do
    local x, y = string.byte(a, i), string.byte(b, i)
    if x ~= y then
      return (x < y) == low
    end
  end
  return #a ~= #b and (#a < #b) == low
end

-- The number of rows before one that need not be in this set.
local function count_before(set, composite, member)
  local from = count_better(set, composite)
  local to = from + call('ZCOUNT', set.key, composite, composite)
  while from < to do
    local middle = math.floor((from + to) / 2)
    local index = string.format('%d', middle)
    if precedes(call(RANGE, set.key, index, index)[1], member) then
      from = middle + 1
    else
      to = middle
    end
  end
  return from
end

-- Mirrors ScoreEncoding.recode: shards widen their sets independently.
local function recode(score, tie, from_b, to_b)
  if (ties == 'last') == low then
    tie = tie + (2 ^ to_b - 2 ^ from_b)
  end
  return string.format('%.0f', score * 2 ^ to_b + math.max(0, math.min(tie, 2 ^ to_b - 1)))
end

local function slice(set, first, last)
  local rows = last >= first and call(RANGE, set.key, first, last, 'WITHSCORES') or {}
  return {set.shard, first, shared and rows[1] and count_better(set, rows[2]) or 0, rows}
end

-- The extra row above tells merge.py whether a tie extends beyond the slice.
local function slice_around(set, count, above, below)
  return slice(set, math.max(0, count - above - 1), count + below)
end

-- As slice_around, for a row that need not be in this set. Only a tie with it needs a search.
local function slice_beside(set, composite, member, above, below)
  local count = count_better(set, composite)
  local part = slice_around(set, count, above, below)
  if tonumber(part[4][2 * (count - part[2] + 1)] or '') == tonumber(composite) then
    count = count_before(set, composite, member)
    part = slice_around(set, count, above, below)
  end
  return count, part
end

-- Counts or reads around an anchor row. If the step has no score, the row is the member's own;
-- otherwise its home shard has already been read and is skipped.
local function anchored(kind, home, member, above, below, score, tie)
  local b, stored = declared_b, false
  if not score then
    stored = home and call('ZSCORE', home.key, member)
    if not stored then
      return {}
    end
    b = home.b
    score, tie = math.floor(stored / 2 ^ b), stored % 2 ^ b
  end
  local parts, ahead = {}, 0
  local composite, composite_b = stored, stored and b
  for _, set in ipairs(kind == 'local_rank' and {home} or sets) do
    if stored or set ~= home then
      if set.b ~= composite_b then
        composite, composite_b = recode(score, tie, b, set.b), set.b
      end
      local count
      if kind == 'around' and set ~= home then
        count, parts[#parts + 1] = slice_beside(set, composite, member, above, below)
      elseif kind == 'around' then
        count = call(RANK, set.key, member)
        parts[#parts + 1] = slice_around(set, count, above, below)
      elseif kind == 'better' or shared then
        count = count_better(set, composite)
      elseif set == home then
        count = call(RANK, set.key, member)
      else
        count = count_before(set, composite, member)
      end
      ahead = ahead + count
    end
  end
  return {{stored, ahead, parts}}
end

local results = {}
for i, step in ipairs(steps) do
  local kind, home, subject, parts = step[1], by_shard[step[2]], step[3], {}
  if KEYS[3 * #shards + 1] then
    parts = group_step(step, sets, home, low, shared)
  elseif kind == 'range' then
    for k, set in ipairs(sets) do
      parts[k] = slice(set, step[4], step[4] + step[5] - 1)
    end
  elseif kind == 'scores' then
    parts = home and call('ZMSCORE', home.key, unpack(subject)) or {}
  elseif kind == 'sample' then
    for k, position in ipairs(home and subject or {}) do
      if position >= home.size then
        break
      end
      parts[k] = call(RANGE, home.key, position, position, 'WITHSCORES')[2]
    end
  else
    parts = anchored(kind, home, subject, step[4], step[5], step[6], step[7])
  end
  results[i] = parts
end
return cmsgpack.pack({heads, results})
