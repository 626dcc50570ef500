-- Counts the elements of a group index that no member's entry accounts for; see group_index.py.
--
-- KEYS     the index's sorted set and hash
-- ARGV     the first position, which wraps around, and how many elements to check
-- Returns  {stray elements, size of the sorted set}
local size = redis.call('ZCARD', KEYS[1])
local first, strays = size > tonumber(ARGV[2]) and ARGV[1] % size or 0, 0
for _, element in ipairs(redis.call('ZRANGE', KEYS[1], first, first + ARGV[2] - 1)) do
  local id, key = string.sub(element, 1, 4), string.sub(element, 5, 12)
  if id ~= '\0\0\0\0' then
    local state = redis.call('HMGET', KEYS[2], string.sub(element, 13))[1] or ''
    local is_listed = false
    for at = 9, #state, 4 do
      is_listed = is_listed or string.sub(state, at, at + 3) == id
    end
    if not is_listed or string.sub(state, 1, 8) ~= key then
      strays = strays + 1
    end
  end
end
return {strays, size}
