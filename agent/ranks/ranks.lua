-- Reads one window from one or more shards atomically. Follows lookups.lua and group_ranks.lua.
--
-- KEYS     of each shard: its watermark, sorted set and meta; then, if the options say so, its hash
--          of details, its hash of profiles, and the two keys of its group index
-- ARGV[1]  msgpack: the options, and the steps; see Source in sorted_sets.py, and steps.py
-- ARGV[2]  present if the read has other calls for other shards
-- Returns  msgpack: {packed watermark, packed meta and size of each shard}, {parts} per step, and
--          the details and the profiles of the returned rows, by member
local call = redis.call
local options, steps = cmsgpack.unpack(ARGV[1])
local is_split = ARGV[2]
local shards, declared_b, has_details, has_profiles, is_grouped = unpack(options)
local heads, sets, by_shard = {}, {}, {}
local low, ties
local stride = #KEYS / #shards
for i, shard in ipairs(shards) do
  local at = (i - 1) * stride
  local watermark = call('HMGET', KEYS[at + 1], 'ring', 'region', 'agent', 'log', 'lsn', 'as_of',
    'lease_until_ms')
  local meta = call('HMGET', KEYS[at + 3], 'b', 'ties', 'epoch_ms', 'tick_ms', 'order', 'generation',
    'shape', 'window', 'start_ms', 'end_ms', 'as_of', 'populated')
  local set = {shard = shard, at = at, key = KEYS[at + 2], b = tonumber(meta[1]), size = 0, shown = {}}
  if watermark[1] and set.b then
    set.size = call('ZCARD', set.key)
    if is_grouped then
      set.meta, set.index, set.states = KEYS[at + 3], KEYS[at + stride - 1], KEYS[at + stride]
    end
    sets[#sets + 1], by_shard[shard] = set, set
    low, ties = meta[5] == 'low', meta[2]
  end
  heads[3 * i - 2], heads[3 * i - 1], heads[3 * i] = cmsgpack.pack(watermark), cmsgpack.pack(meta), set.size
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
  if ties == 'member' then -- `tie` is 0, or the fraction of a decaying trend
    return (score + tie / 2 ^ from_b) * 2 ^ to_b
  elseif (ties == 'last') == low then
    tie = tie + (2 ^ to_b - 2 ^ from_b)
  end
  return score * 2 ^ to_b + math.max(0, math.min(tie, 2 ^ to_b - 1))
end

local function slice(set, first, last)
  local rows = last >= first and call(RANGE, set.key, first, last, 'WITHSCORES') or {}
  return {set.shard, first, shared and rows[1] and count_better(set, rows[2]) or 0, rows}
end

-- With shared ranks, an extra row above shows whether a tie extends beyond the slice.
local function slice_around(set, count, above, below)
  return slice(set, math.max(0, count - above - (shared and 1 or 0)), count + below)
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
      return nil
    end
    b = home.b
    score, tie = math.floor(stored / 2 ^ b), stored % 2 ^ b
  end
  local slices, ahead = {}, 0
  local composite, composite_b = stored, stored and b
  for _, set in ipairs(kind == 'local_rank' and {home} or sets) do
    if stored or set ~= home then
      if set.b ~= composite_b then
        composite, composite_b = string.format('%.17g', recode(score, tie, b, set.b)), set.b
      end
      local count
      if kind == 'around' and set ~= home then
        count, slices[#slices + 1] = slice_beside(set, composite, member, above, below)
      elseif kind == 'around' then
        count = call(RANK, set.key, member)
        slices[#slices + 1] = slice_around(set, count, above, below)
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
  return {stored, ahead, slices}
end

-- A number that never rises as a row gets worse, and is comparable between shards. It may be rounded.
local function merit(set, key)
  local number
  if is_grouped then
    local high, rest = struct.unpack('>I4I4', key, #key > 8 and 5 or 1)
    number = (high - 2 ^ 31) * 2 ^ 32 + rest
  elseif set.b == declared_b then
    number = tonumber(key)
  else
    number = recode(math.floor(key / 2 ^ set.b), key % 2 ^ set.b, set.b, declared_b)
  end
  return low and -number or number
end

local width = is_grouped and 1 or 2 -- of a row in a slice, whose last element has its sort key

-- Drops the rows that cannot be in the response, so that only the others are looked up.
local function narrow(part, step)
  local slices, merits, sorted = part[3], {}, {}
  for _, each in ipairs(slices) do
    local set, rows = by_shard[each[1]], each[4]
    for i = width, #rows, width do
      local n, value = #merits + 1, merit(set, rows[i])
      merits[n], sorted[n] = value, value
    end
  end
  table.sort(sorted)
  local best, worst = #sorted, 1 -- indexes in `sorted`
  if step[1] == 'range' then
    best, worst = #sorted - step[3], #sorted + 1 - step[5]
  else
    local anchor
    if part[1] then
      anchor = merit(by_shard[step[2]], part[1])
    else
      anchor = (step[6] * 2 ^ (is_grouped and 32 or declared_b) + step[7]) * (low and -1 or 1)
    end
    while best > 0 and sorted[best] > anchor do
      best = best - 1
    end
    while worst <= #sorted and sorted[worst] < anchor do
      worst = worst + 1
    end
    best, worst = best + step[4], worst - step[5]
  end
  best, worst = sorted[math.min(best, #sorted)] or -math.huge, sorted[math.max(worst, 1)] or math.huge
  local n = 0
  for _, each in ipairs(slices) do
    local rows, kept = each[4], {}
    for i = width, #rows, width do
      n = n + 1
      if merits[n] > best then
        each[2], each[3] = each[2] + 1, each[2] + 1
      elseif merits[n] >= worst then
        for k = i - width + 1, i do
          kept[#kept + 1] = rows[k]
        end
      end
    end
    each[4] = kept
  end
end

-- Notes the members of a part for the lookup of details and profiles. A split read does not know
-- yet which rows of its slices it will show.
local function note_shown(part, step)
  if step[1] ~= 'range' and step[1] ~= 'around' then
    if part[1] then
      table.insert(by_shard[step[2]].shown, step[3])
    end
  elseif not is_split then
    if #part[3] > 1 then
      narrow(part, step)
    end
    for _, each in ipairs(part[3]) do
      local shown, rows = by_shard[each[1]].shown, each[4]
      for i = 1, #rows, width do
        shown[#shown + 1] = is_grouped and string.sub(rows[i], 13) or rows[i]
      end
    end
  end
end

local results = {}
for i, step in ipairs(steps) do
  local kind, home, subject, parts, part = step[1], by_shard[step[2]], step[3], {}, nil
  if kind == 'scores' or kind == 'lookup' then
    for _, member in ipairs(home and subject or {}) do
      home.shown[#home.shown + 1] = member
    end
    parts = home and kind == 'scores' and call('ZMSCORE', home.key, unpack(subject)) or {}
  elseif kind == 'sample' then
    for k, position in ipairs(home and subject or {}) do
      if position >= home.size then
        break
      end
      parts[k] = call(RANGE, home.key, position, position, 'WITHSCORES')[2]
    end
  elseif is_grouped then
    parts = group_step(step, sets, home, low, shared)
    part = kind ~= 'groups' and parts[1]
  elseif kind == 'range' then
    part = sets[1] and {false, 0, {}}
    for k, set in ipairs(sets) do
      part[3][k] = slice(set, step[4], step[4] + step[5] - 1)
    end
    parts[1] = part
  else
    part = anchored(kind, home, subject, step[4], step[5], step[6], step[7])
    parts[1] = part
  end
  if part and (has_details or has_profiles) then
    note_shown(part, step)
  end
  results[i] = parts
end

local details, profiles = {}, {}
for _, set in ipairs(sets) do
  local shown, profiles_key = set.shown, KEYS[set.at + (has_details and 5 or 4)]
  if shown[1] and has_details then
    for i, value in ipairs(fields_of(KEYS[set.at + 4], shown) or {}) do
      details[shown[i]] = value or nil
    end
  end
  if shown[1] and has_profiles and profiles_status(KEYS[set.at + 1], profiles_key) == 'C' then
    for i, value in ipairs(fields_of(profiles_key, shown)) do
      profiles[shown[i]] = value or 'null'
    end
  end
end
return cmsgpack.pack({heads, results, details, profiles})
