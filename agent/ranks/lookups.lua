-- Reads members' fields from the hashes of details and profiles. Prepended to scripts that do so.

-- A command's value or false per member. Nil if `call` returns an error.
local function values_of(call, command, key, members)
  local values = {}
  for first = 1, #members, 1000 do -- see STEP_ARGUMENTS_MAX
    local part = call(command, key, unpack(members, first, math.min(first + 999, #members)))
    if part.err then
      return nil
    elseif #members <= 1000 then
      return part
    end
    for i = 1, #part do
      values[first + i - 1] = part[i]
    end
  end
  return values
end

-- Nil if the hash cannot be read, so that callers use the databases.
local function fields_of(key, members)
  return values_of(redis.pcall, 'HMGET', key, members)
end

-- C if a shard's hash of profiles is current, S if it was filled before a takeover, M if missing.
local function profiles_status(watermark, key)
  local tenure, is_used = unpack(redis.call('HMGET', watermark, 'tenure', 'profiles'))
  local marker = fields_of(key, {''})
  if not tenure or not marker or (is_used and not marker[1]) then
    return 'M'
  end
  return (not marker[1] or marker[1] == tenure) and 'C' or 'S'
end
