-- Reads the group indexes of a window; see group_index.py. Prepended to ranks.lua.
--
-- sets     the shards' sets, each with its `meta` key and the `index` and `states` keys
-- Returns  the step's parts, or {false} if an index cannot be used
local function group_step(step, sets, low, shared, is_coarse)
  local call = redis.call
  local kind, home, member, above, below = step.kind, step.home, step.subject, step.above, step.below
  local layout, position, name = unpack(step.group)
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

  if kind == 'groups' then -- `name` is the grouping's prefix, and `member` the last value
    local parts = {}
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
  local key, home_id, skipped = step.score and struct.pack('>I4I4', step.score + 2 ^ 31, step.tie)
  if kind ~= 'range' and not key then
    local state = home and call('HMGET', home.states, member)[1] or ''
    key, home_id = string.sub(state, 1, 8), string.sub(state, 5 + 4 * position, 8 + 4 * position)
    if #home_id < 4 or home_id == NO_ID or key == NO_SCORE then
      return {}
    end
    name = string.match(call('HMGET', home.states, '\0i' .. home_id)[1] or '', '^%d+:(.*)$')
    if not name then
      return {false}
    end
  else
    skipped = home
  end

  local slices, ahead, tied, total, vacant = {}, 0, 0, 0, 0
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
      total, vacant = total + size, vacant + vacant_seats(set, name, id, size)
      if kind == 'rank' then
        ahead = ahead + count_before(key, not shared and member or nil)
        if is_coarse then
          tied = tied + call('ZLEXCOUNT', set.index, '[' .. id .. key, '(' .. id .. key .. '\255')
        end
      else
        local first, last, better, rows = above, above + below - 1, 0, {}
        if kind == 'around' then -- as slice_around in ranks.lua
          local count = count_before(key, member)
          first, last = math.max(0, count - above - (shared and 1 or 0)), count + below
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
        slices[#slices + 1] = {set.shard, first, better, rows}
      end
    end
  end
  return {{home_id and key or false, ahead, slices, tied, name, total, vacant}}
end
