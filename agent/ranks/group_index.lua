-- Maintains a window's group index; group_index.py describes its layout. Prepended to apply.lua.
--
-- updates  {member, sort key, {group per grouping}} for distinct members; false keeps a value
local function update_groups(set, index, states, updates)
  local call, sub, max = redis.call, string.sub, math.max
  local NO_ID, NO_SCORE = '\0\0\0\0', '\0\0\0\0\0\0\0\0'
  local exists = call('EXISTS', states)
  if exists ~= call('EXISTS', index) or exists < call('EXISTS', set) then
    return -- a key was lost; recreating part of it would hide that from readers
  end
  local added, removed, stored, deleted = {}, {}, {}, {}
  local ids, names, growth, last_id = {[''] = NO_ID}, {}, {}, nil

  local function append(list, first, second)
    local size = #list
    list[size + 1], list[size + 2] = first, second
  end

  local members, unknown, fields = {}, {}, {}
  for i, update in ipairs(updates) do
    members[i] = update[1]
    for position = 1, update[3] and #update[3] or 0 do
      local name = update[3][position]
      if name and not ids[name] then
        ids[name], unknown[#unknown + 1], fields[#fields + 1] = true, name, '\0n' .. name
      end
    end
  end
  for i, id in ipairs(fields[1] and call('HMGET', states, unpack(fields)) or {}) do
    local name = unknown[i]
    if not id then
      last_id = (last_id or tonumber(call('HMGET', states, '\0')[1]) or 0) + 1
      id = struct.pack('>I4', last_id)
      append(stored, fields[i], id)
      append(added, '0', NO_ID .. name)
    end
    ids[name], names[id] = id, name
  end

  for i, old in ipairs(call('HMGET', states, unpack(members))) do
    local member, groups = members[i], updates[i][3]
    old = old or NO_SCORE
    local old_key = sub(old, 1, 8)
    local key = updates[i][2] or old_key
    local state, gap = key, ''
    for position = 1, max(groups and #groups or 0, (#old - 8) / 4) do
      local old_id = sub(old, 5 + 4 * position, 8 + 4 * position)
      old_id = #old_id == 4 and old_id or NO_ID
      local name = groups and groups[position]
      local id = name and ids[name] or old_id
      if id ~= old_id then
        growth[id], growth[old_id] = (growth[id] or 0) + 1, (growth[old_id] or 0) - 1
      end
      if old_id ~= NO_ID and old_key ~= NO_SCORE and (id ~= old_id or key ~= old_key) then
        removed[#removed + 1] = old_id .. old_key .. member
      end
      if id == NO_ID then
        gap = gap .. id
      else
        state, gap = state .. gap .. id, ''
        if key ~= NO_SCORE then
          append(added, '0', id .. key .. member)
        end
      end
    end
    if state ~= old and state == NO_SCORE then
      deleted[#deleted + 1] = member
    elseif state ~= old then
      append(stored, member, state)
    end
  end

  growth[NO_ID] = nil
  for id, change in pairs(growth) do
    local record = call('HMGET', states, '\0i' .. id)[1] or ''
    local count, name = string.match(record, '^(%d+):(.*)$')
    count, name = (tonumber(count) or 0) + change, name or names[id] or ''
    if count > 0 then
      append(stored, '\0i' .. id, string.format('%d:', count) .. name)
    elseif name ~= '' then
      append(deleted, '\0i' .. id, '\0n' .. name)
      removed[#removed + 1] = NO_ID .. name
    end
  end
  if exists == 0 and #stored > 0 then
    last_id = last_id or 0
    append(added, '0', NO_ID)
  end
  if last_id then
    append(stored, '\0', string.format('%d', last_id))
  end
  if #deleted > 0 and type(redis.pcall('HDEL', states, unpack(deleted))) == 'table' then
    -- The ACL denies HDEL. Losing the index rebuilds this window; an error would stop all.
    call('UNLINK', index, states)
    return
  end
  for _, step in ipairs({{'ZREM', index, removed}, {'HSET', states, stored}, {'ZADD', index, added}}) do
    if #step[3] > 0 then
      call(step[1], step[2], unpack(step[3]))
    end
  end
end
