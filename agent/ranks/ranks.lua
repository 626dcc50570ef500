-- Reads one window from one or more shards atomically. See RANKS in scripts.py for what precedes it.
--
-- KEYS     of each shard: its watermark, sorted set and meta; then, if the options say so, its hash
--          of details, its hash of profiles, and the two keys of its group index or its weights
-- ARGV[1]  msgpack: the options, the shards with their stamps, and the steps; see Source in
--          sorted_sets.py, and steps.py
-- ARGV[2]  present if the read has other calls for other shards
-- Returns  msgpack: {shard, packed watermark, packed meta, size} of the shards whose stamps are
--          outdated, the result of each step, the details and the profiles of the returned rows,
--          by member, and {label, shard, size} for each subboard and shard
local call, tonumber, unpack, unpack_struct = redis.call, tonumber, unpack, struct.unpack
local options, stamps, steps = cmsgpack.unpack(ARGV[1])
local is_split = ARGV[2]
local declared_b, low, ties, has_details, has_profiles, is_grouped, has_weights, is_coarse =
  unpack(options)
local WATERMARK, SET, META, DETAILS, PROFILES = 1, 2, 3, 4, has_details and 5 or 4 -- a shard's keys
local shard_count = #stamps / 5 -- shard, batch, lease, b, size
local stride = #KEYS / shard_count

-- A decaying trend is ranked by its weights.
local set_keys = {}
for i = 0, shard_count - 1 do
  set_keys[i + 1] = KEYS[i * stride + (has_weights and stride or SET)]
end

-- Every change by an agent moves the watermark's batch. An eviction does not, so count the keys.
local stamped = {}
for i = 0, shard_count - 1 do
  if stamps[5 * i + 5] then
    stamped[#stamped + 1], stamped[#stamped + 2] = set_keys[i + 1], KEYS[i * stride + META]
  end
end
local is_intact = stamped[1] and call('EXISTS', unpack(stamped)) == #stamped

local heads, sets, by_shard = {}, {}, {}
for i = 0, shard_count - 1 do
  local at, shard, batch, lease, b, size = i * stride, unpack(stamps, 5 * i + 1, 5 * i + 5)
  local stamp = size and is_intact and call('HMGET', KEYS[at + WATERMARK], 'batch', 'lease_until_ms')
  if not stamp or stamp[1] ~= batch or stamp[2] ~= lease then
    local watermark = call('HMGET', KEYS[at + WATERMARK], 'ring', 'region', 'agent', 'log', 'lsn',
      'as_of', 'lease_until_ms', 'batch')
    local meta = call('HMGET', KEYS[at + META], 'b', 'ties', 'epoch_ms', 'tick_ms', 'order',
      'generation', 'shape', 'window', 'start_ms', 'end_ms', 'as_of', 'populated')
    b = watermark[1] and tonumber(meta[1])
    size = b and call('ZCARD', set_keys[i + 1]) or 0
    heads[#heads + 1] = {shard, cmsgpack.pack(watermark), cmsgpack.pack(meta), size}
  end
  if b then
    local set = {shard = shard, at = at, key = set_keys[i + 1], b = b, size = size}
    if is_grouped then
      set.meta, set.index, set.states = KEYS[at + META], KEYS[at + stride - 1], KEYS[at + stride]
    end
    sets[#sets + 1], by_shard[shard] = set, set
  end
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
local PADDING = '\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0'
local function precedes(a, b)
  for i = 1, #a < #b and #a or #b, 16 do
    local a1, a2, a3, a4 = unpack_struct('>I4I4I4I4', a .. PADDING, i)
    local b1, b2, b3, b4 = unpack_struct('>I4I4I4I4', b .. PADDING, i)
    local difference = a1 ~= b1 and a1 - b1 or a2 ~= b2 and a2 - b2 or a3 ~= b3 and a3 - b3 or a4 - b4
    if difference ~= 0 then
      return (difference < 0) == low
    end
  end
  return #a ~= #b and (#a < #b) == low
end

-- The number of rows before one that need not be in this set, and the number with its composite.
-- A small tie is read at once.
local function count_before(set, composite, member)
  local better = count_better(set, composite)
  local tied = call('ZRANGE', set.key, composite, composite, 'BYSCORE', 'LIMIT', '0', '16')
  local is_whole = #tied < 16
  local from, to = 0, is_whole and #tied or call('ZCOUNT', set.key, composite, composite)
  local tie_size = to
  while from < to do
    local middle = (from + to - (from + to) % 2) / 2
    local index = not is_whole and string.format('%d', better + middle)
    local name = index and call(RANGE, set.key, index, index)[1] or tied[low and middle + 1 or #tied - middle]
    if precedes(name, member) then
      from = middle + 1
    else
      to = middle
    end
  end
  return better + from, tie_size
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

local NEAREST_MAX, BETWEEN_MAX = 10, 64 -- neighbors on each side, and rows read from one set

-- The neighbors of a member, for a fraction of the cost of one slice per set. Its neighbors in its
-- own shard bound the scores to read from the next one, and each closer row narrows the bounds.
-- Returns nil if a set has too many rows between the bounds, or another encoding.
local function nearest(home, member, stored, limit)
  local values = {} -- by composite, which is slow to parse
  local function value_of(key)
    values[key] = tonumber(key)
    return values[key]
  end
  local own = {name = member, key = stored, value = value_of(stored), set = home}
  local before, after = {}, {} -- the closest row first
  local function is_before(name, value, row)
    if value == row.value then
      return precedes(name, row.name)
    end
    return (value < row.value) == low
  end
  -- Adds rows to one side, moving away from the member until a row is too far. `tied` is the
  -- composite of rows that were read without one.
  local function extend(side, set, rows, from, stride, tied)
    for i = from, stride < 0 and 1 or #rows, stride do
      local name, key, at = rows[i], tied or rows[i + 1], #side + 1
      local value = values[key] or value_of(key)
      while at > 1 and set ~= home and is_before(name, value, side[at - 1]) == (side == after) do
        at = at - 1
      end
      if at > limit then
        return
      end
      table.insert(side, at, {name = name, key = key, value = value, set = set})
      side[limit + 1] = nil
    end
  end

  local ahead = call(RANK, home.key, member)
  local above = math.min(ahead, limit)
  local rows = call(RANGE, home.key, ahead - above, ahead + limit, 'WITHSCORES')
  extend(before, home, rows, 2 * above - 1, -2)
  extend(after, home, rows, 2 * above + 3, 2)
  local options = {'BYSCORE', 'LIMIT', '0', tostring(BETWEEN_MAX), not low and 'REV' or nil}
  options[#options + 1] = 'WITHSCORES'
  for _, set in ipairs(sets) do
    if set ~= home then
      local best = before[limit] and before[limit].key or low and '-inf' or '+inf'
      local worst = after[limit] and after[limit].key or low and '+inf' or '-inf'
      local tied = best == worst and best
      local width = tied and 1 or 2
      rows = call('ZRANGE', set.key, best, worst, unpack(options, 1, #options - (tied and 1 or 0)))
      local from, to = 0, #rows / width
      if to == BETWEEN_MAX or set.b ~= home.b then
        return nil
      end
      while from < to do
        local middle = (from + to - (from + to) % 2) / 2
        local key = tied or rows[2 * middle + 2]
        if is_before(rows[width * middle + 1], values[key] or value_of(key), own) then
          from = middle + 1
        else
          to = middle
        end
      end
      ahead = ahead + count_better(set, best) + from
      if rows[1] then
        extend(before, set, rows, width * (from - 1) + 1, -width, tied)
        extend(after, set, rows, width * from + 1, width, tied)
      end
    end
  end

  local slices = {}
  for i = -#before, #after do
    local row = before[-i] or after[i] or own
    slices[#slices + 1] = {row.set.shard, 0, 0, {row.name, row.key}}
  end
  local first = slices[1] -- has the counts of all sets
  first[POSITION] = ahead - #before
  for _, set in ipairs(shared and sets or {}) do
    first[BETTER] = first[BETTER] + count_better(set, (before[#before] or own).key)
  end
  return {stored, ahead, slices}
end

-- Counts or reads around an anchor row. If the step has no score, the row is the member's own;
-- otherwise its home shard has already been read and is skipped.
local function anchored(step)
  local kind, home, member, above, below = step.kind, step.home, step.subject, step.above, step.below
  local score, tie = step.score, step.tie
  local b, stored = declared_b, false
  if not score then
    stored = home and call('ZSCORE', home.key, member)
    if not stored then
      return nil
    end
    local part = kind == 'around' and sets[2] and above <= NEAREST_MAX and nearest(home, member, stored, above)
    if part then
      step.is_narrowed = true
      return part
    end
    b = home.b
    score, tie = math.floor(stored / 2 ^ b), stored % 2 ^ b
  end
  local slices, ahead, tied = {}, 0, 0
  local composite, composite_b = stored, stored and b
  local has_slices = kind == 'around' or kind == 'local_around'
  local counts_tie = is_coarse and kind == 'rank'
  for _, set in ipairs((kind == 'local_rank' or kind == 'local_around') and {home} or sets) do
    if stored or set ~= home then
      if set.b ~= composite_b then
        composite, composite_b = string.format('%.17g', recode(score, tie, b, set.b)), set.b
      end
      local count, tie_size
      if kind == 'better' or (shared and not has_slices) then
        count = count_better(set, composite)
      elseif set == home then
        count = call(RANK, set.key, member)
        tie_size = counts_tie and call('ZCOUNT', set.key, composite, composite)
      else
        count, tie_size = count_before(set, composite, member)
      end
      tied = tied + (counts_tie and tie_size or 0)
      if has_slices then
        slices[#slices + 1] = slice_around(set, count, above, below)
      end
      ahead = ahead + count
    end
  end
  return {stored, ahead, slices, tied}
end

-- How many rows of a member's set have its sort key.
-- Its neighbors usually show that it is the only one.
local function tied_around(part, step)
  local key, count = part[OWN_KEY], 0
  if not sets[2] and step.above > 0 and step.below > 0 then
    local rows = part[SLICES][1][ROWS]
    for i = 2, #rows, 2 do
      count = count + (rows[i] == key and 1 or 0)
    end
  end
  return count == 1 and 1 or call('ZCOUNT', step.home.key, key, key)
end

local function key_at(set, position)
  return call(RANGE, set.key, position, position, 'WITHSCORES')[2]
end

-- Whether all members with this sort key have the same exact score and time, as after an import.
local function is_simultaneous(set, key, rows_max)
  local members = call('ZRANGE', set.key, key, key, 'BYSCORE', 'LIMIT', 0, rows_max + 1)
  local details = #members <= rows_max and fields_of(KEYS[set.at + DETAILS], members)
  local first = details and details[1]
  local score_and_time = first and string.match(first, '^.-:.-:')
  if not score_and_time then
    return false
  end
  for i = 2, #members do
    local other = details[i]
    if other ~= first and not (other and string.sub(other, 1, #score_and_time) == score_and_time) then
      return false
    end
  end
  return true
end

-- Whether the order of Redis, by name, is already the exact one for every tie among these rows.
local function needs_no_sorting(set, own_key, rows, rows_max)
  if not has_details then
    return false
  elseif not rows then
    return is_simultaneous(set, own_key, rows_max)
  end
  for i = 4, #rows, 2 do
    local begins_tie = rows[i] == rows[i - 2] and rows[i] ~= rows[i - 4]
    if begins_tie and not is_simultaneous(set, rows[i], rows_max) then
      return false
    end
  end
  return true
end

-- If ties may affect a member's rank or neighbors, replaces the part's rows with all that ties.py
-- needs to order them. Of a longer tie than `tie_rows_max`, enough is read to show that it is one.
local function add_whole_ties(part, step)
  local set, tied, rows_max = step.home, part[TIED], step.tie_rows_max
  local rows = part[SLICES][1] and part[SLICES][1][ROWS]
  local has_tied_edge = rows and rows[4] and (rows[2] == rows[4] or rows[#rows] == rows[#rows - 2])
  if tied > rows_max or (tied == 1 and not has_tied_edge) then
    return
  end
  part[5], part[6], part[7], part[HAS_WHOLE_TIES] = '', 0, 0, false -- it has no group
  if needs_no_sorting(set, part[OWN_KEY], rows, rows_max) then
    part[NEEDS_NO_SORTING] = true
    return
  end
  local first = count_better(set, part[OWN_KEY])
  local last = first + tied - 1
  if rows then
    first, last = math.max(first - step.above, 0), math.min(last + step.below, set.size - 1)
    local worst = key_at(set, last)
    local worse = count_better(set, worst) + call('ZCOUNT', set.key, worst, worst)
    first = math.max(first - rows_max, count_better(set, key_at(set, first)))
    last = math.min(last + rows_max, worse - 1)
  end
  part[SLICES], step.kind = {slice(set, first, last)}, 'around'
  part[HAS_WHOLE_TIES] = true
end

-- A number that never rises as a row gets worse, and is comparable between shards. It may be rounded.
local function merit(set, key)
  local number
  if is_grouped then
    local high, rest = unpack_struct('>I4I4', key, #key > 8 and 5 or 1)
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
  local slices, merits, sorted = part[SLICES], {}, {}
  for _, each in ipairs(slices) do
    local set, rows = by_shard[each[SHARD]], each[ROWS]
    for i = width, #rows, width do
      local n, value = #merits + 1, merit(set, rows[i])
      merits[n], sorted[n] = value, value
    end
  end
  table.sort(sorted)
  local best, worst = #sorted, 1 -- indexes in `sorted`
  if step.kind == 'range' then
    best, worst = #sorted - step.subject, #sorted + 1 - step.below
  else
    local anchor
    if part[OWN_KEY] then
      anchor = merit(step.home, part[OWN_KEY])
    else
      anchor = (step.score * 2 ^ (is_grouped and 32 or declared_b) + step.tie) * (low and -1 or 1)
    end
    while best > 0 and sorted[best] > anchor do
      best = best - 1
    end
    while worst <= #sorted and sorted[worst] < anchor do
      worst = worst + 1
    end
    best, worst = best + step.above, worst - step.below
  end
  best, worst = sorted[math.min(best, #sorted)] or -math.huge, sorted[math.max(worst, 1)] or math.huge
  local n = 0
  for _, each in ipairs(slices) do
    local rows, kept = each[ROWS], {}
    for i = width, #rows, width do
      n = n + 1
      if merits[n] > best then
        each[POSITION], each[BETTER] = each[POSITION] + 1, each[POSITION] + 1
      elseif merits[n] >= worst then
        for k = i - width + 1, i do
          kept[#kept + 1] = rows[k]
        end
      end
    end
    each[ROWS] = kept
  end
end

local function shown_in(set)
  set.shown = set.shown or {}
  return set.shown
end

-- Notes the members of a part for the lookup of details and profiles. A split read does not know
-- yet which rows of its slices it will show, unless they are all from one shard.
local function note_shown(part, step)
  if step.kind ~= 'range' and step.kind ~= 'around' and step.kind ~= 'local_around' then
    if part[OWN_KEY] then
      table.insert(shown_in(step.home), step.subject)
    end
  elseif not is_split or step.kind == 'local_around' then
    if #part[SLICES] > 1 and not step.is_narrowed then
      narrow(part, step)
    end
    for _, each in ipairs(part[SLICES]) do
      local shown, rows = shown_in(by_shard[each[SHARD]]), each[ROWS]
      for i = 1, #rows, width do
        shown[#shown + 1] = is_grouped and string.sub(rows[i], 13) or rows[i]
      end
    end
  end
end

-- Makes `call`, which all steps use on the sets, and the sets' sizes those of one subboard.
local label, subboard_totals = nil, {}
local function select_subboard(selected)
  label, call = selected, subboard_commands(selected)
  for _, set in ipairs(sets) do
    set.size = call('ZCARD', set.key)
    subboard_totals[#subboard_totals + 1] = {label, set.shard, set.size}
  end
end

local results = {}
for i, fields in ipairs(steps) do
  local step = step_of(fields, by_shard)
  if step.label and step.label ~= label then
    select_subboard(step.label)
  end
  local kind, home, subject, parts, part = step.kind, step.home, step.subject, {}, nil
  if kind == 'scores' or kind == 'lookup' then
    for _, member in ipairs(home and subject or {}) do
      table.insert(shown_in(home), member)
    end
    parts = home and kind == 'scores' and values_of(call, 'ZMSCORE', home.key, subject) or {}
  elseif kind == 'sample' then
    for k, position in ipairs(home and subject or {}) do
      if position >= home.size then
        break
      end
      local index = string.format('%d', position)
      parts[k] = call(RANGE, home.key, index, index, 'WITHSCORES')[2]
    end
  elseif kind == 'counts' then
    for k, cut in ipairs(home and subject or {}) do
      parts[k] = count_better(home, string.format('%.17g', recode(cut[1], cut[2], declared_b, home.b)))
    end
  elseif kind == 'labels' then
    parts = home and labels_of(home.key, subject[1], subject[2], step.below) or {}
  elseif kind == 'subboards' then
    parts = home and subboard_sizes(home.key, subject, step.below) or {}
  elseif is_grouped then
    parts = group_step(step, sets, low, shared, is_coarse)
    part = kind ~= 'groups' and parts[1]
  elseif kind == 'range' then
    part = sets[1] and {false, 0, {}}
    for k, set in ipairs(sets) do
      part[SLICES][k] = slice(set, step.above, step.above + step.below - 1)
    end
    parts[1] = part
  else
    part = anchored(step)
    if is_coarse and kind == 'around' and part and part[OWN_KEY] then
      part[TIED] = tied_around(part, step)
    end
    if step.tie_rows_max > 0 and shard_count == 1 and not is_split and part and part[OWN_KEY] then
      add_whole_ties(part, step)
    end
    parts[1] = part
  end
  if part and (has_details or has_profiles) then
    note_shown(part, step)
  end
  results[i] = parts
end

local details, profiles = {}, {}
for _, set in ipairs(sets) do
  local shown, profiles_key = set.shown and set.shown[1] and set.shown, KEYS[set.at + PROFILES]
  if shown and has_details then
    for i, value in ipairs(fields_of(KEYS[set.at + DETAILS], shown) or {}) do
      details[shown[i]] = value or nil
    end
  end
  if shown and has_profiles and profiles_status(KEYS[set.at + WATERMARK], profiles_key) == 'C' then
    local has_pairs = string.find(shown[1], '\0', 1, true)
    local members = has_pairs and {} or shown
    for i = 1, has_pairs and #shown or 0 do
      members[i] = split_at_nul(shown[i])
    end
    for i, value in ipairs(fields_of(profiles_key, members)) do
      profiles[shown[i]] = value or 'null'
    end
  end
end
return cmsgpack.pack({heads, results, details, profiles, subboard_totals})
