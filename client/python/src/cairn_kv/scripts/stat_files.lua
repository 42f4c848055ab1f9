-- Returns the times and the size of each file in KEYS. The times of a missing file are ''.
local found = {}
for i, file in ipairs(KEYS) do
    local times = string.match(redis.call('GETRANGE', file, 0, 63), '^%d+ %d+ ') or ''
    found[i] = {times, redis.call('STRLEN', file) - #times}
end
return found
