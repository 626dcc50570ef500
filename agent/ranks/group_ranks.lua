-- Reads the group indexes of a window; see group_ranks.py. Prepended to ranks.lua.
--
-- sets     the shards' sets, each with its `meta` key and the `index` and `states` keys
-- Returns  the step's parts, one per shard, or {false} if an index cannot be used
local function group_step(step, sets, home, low, shared)
  local call = redis.call
  local kind, above, below = step[1], step[4], step[5]
  local layout, position, name, member, key = unpack(step[3])
  local NO_ID, NO_SCORE = '\0\0\0\0', '\0\0\0\0\0\0\0\0'
  for _, set in ipairs(sets) do
    if set.layout == nil then
      local keys = call('EXISTS', set.index, set.states)
      set.layout = (keys == 2 or keys + set.size == 0) and call('HMGET', set.meta, 'groups')[1]
    end
    if set.layout ~= layout then
      return {false}
    end
  end

  local parts = {}
  local function id_of(set, group)
    return call('HMGET', set.states, '\0n' .. group)[1]
  end
  local function end_of(id)
    return '(' .. struct.pack('>I4', struct.unpack('>I4', id) + 1)
  end

  local has_divisions = {}
  for grouping in string.gmatch(layout, '([^,/]+)/') do
    has_divisions[grouping] = true
  end
  -- The members of a division that are not among its `size` ranked ones.
  local function vacant_seats(set, group, id, size)
    local record = has_divisions[string.match(group, '^[^:]*')] and call('HMGET', set.states, '\0i' .. id)[1]
    return (tonumber(string.match(record or '', '^%d+')) or size) - size
  end

  if kind == 'group_list' then -- `name` is the grouping's prefix, and `member` the last value
    for _, set in ipairs(sets) do
      local first, last = '(' .. NO_ID .. name .. member, '(' .. NO_ID .. name .. '\255'
      for _, element in ipairs(call('ZRANGE', set.index, first, last, 'BYLEX', 'LIMIT', 0, below)) do
        local group = string.sub(element, 5)
        local id = id_of(set, group)
        local size = id and call('ZLEXCOUNT', set.index, '[' .. id, end_of(id)) or 0
        parts[#parts + 1] = {group, size, id and vacant_seats(set, group, id, size) or 0}
      end
    end
    return parts
  end

  -- Without a sort key, the anchor is the member's own row. With one, `home` has been read.
  local home_id, skipped
  if kind ~= 'group_range' and key == '' then
    local state = home and call('HMGET', home.states, member)[1] or ''
    key, home_id = string.sub(state, 1, 8), string.sub(state, 5 + 4 * position, 8 + 4 * position)
    if #home_id < 4 or home_id == NO_ID or key == NO_SCORE then
      return parts
    end
    name = string.match(call('HMGET', home.states, '\0i' .. home_id)[1] or '', '^%d+:(.*)$')
    if not name then
      return {false}
    end
  else
    skipped = home
  end

  for _, set in ipairs(sets) do
    local id = set ~= skipped and (set == home and home_id or id_of(set, name))
    if id then
      local start, stop = '[' .. id, end_of(id)
      -- The rows that precede an element; no member contains the byte 255.
      local function count_before(sort_key, other)
        if low then
          return call('ZLEXCOUNT', set.index, start, '(' .. id .. sort_key .. (other or ''))
        end
        return call('ZLEXCOUNT', set.index, '(' .. id .. sort_key .. (other or '\255'), stop)
      end
      local size = call('ZLEXCOUNT', set.index, start, stop)
      local first, better, rows = above, 0, {}
      if kind == 'group_rank' then
        first = count_before(key, not shared and member or nil)
      else
        local last = above + below - 1
        if kind == 'group_around' then
          -- The extra row above tells merge.py whether a tie extends beyond the slice.
          local count = count_before(key, member)
          first, last = math.max(0, count - above - 1), count + below
        end
        last = math.min(last, size - 1)
        if first <= last then
          local base = call('ZLEXCOUNT', set.index, '-', '(' .. id)
          if not low then
            base = call('ZCARD', set.index) - base - size
          end
          rows = call(low and 'ZRANGE' or 'ZREVRANGE', set.index, base + first, base + last)
          better = shared and count_before(string.sub(rows[1], 5, 12)) or 0
        end
      end
      parts[#parts + 1] = {set.shard, name, key, size, first, better, rows, vacant_seats(set, name, id, size)}
    end
  end
  return parts
end
