-- Counts the elements of a family's set whose counterpart is missing. Follows family_index.lua.
--
-- KEYS     the sorted set
-- ARGV     the first position, which wraps around, and how many elements to check
-- Returns  {stray elements, size of the sorted set}
local size = redis.call('ZCARD', KEYS[1])
local first, strays = size > tonumber(ARGV[2]) and ARGV[1] % size or 0, 0
for _, element in ipairs(redis.call('ZRANGE', KEYS[1], first, first + ARGV[2] - 1)) do
  local pair, sort_key = string.match(element, '^m(.+%z.+)%z(........)$')
  if not pair then
    local label, member
    label, sort_key, member = string.match(element, '^r(.-)%z(........)(.+)$')
    pair = label and member .. '\0' .. label
  end
  local by_rank = pair and select(2, elements_of(pair, sort_key))
  if not pair or stored_sort_key(KEYS[1], pair) ~= sort_key or not redis.call('ZSCORE', KEYS[1], by_rank) then
    strays = strays + 1
  end
end
return {strays, size}
