-- Lists names of a store's index, in order.
--
-- KEYS: the index, the deadlines.
-- ARGV: where to begin, where to end, how many names at most, and whether one name is enough of each
--       namespace ('1').
local index, deadlines = KEYS[1], KEYS[2]
local time = redis.call('TIME')
local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)
-- The items themselves are gone: they expire as keys do. A snapshot cannot be changed, and keeps their names.
for _, name in ipairs(redis.call('ZRANGEBYSCORE', deadlines, '-inf', now_ms, 'LIMIT', 0, 1000)) do
    if type(redis.pcall('ZREM', index, name)) == 'table' then break end
    redis.pcall('ZREM', deadlines, name)
end
if ARGV[4] ~= '1' then return redis.call('ZRANGEBYLEX', index, ARGV[1], ARGV[2], 'LIMIT', 0, ARGV[3]) end
local found, from = {}, ARGV[1]
while #found < tonumber(ARGV[3]) do
    local name = redis.call('ZRANGEBYLEX', index, from, ARGV[2], 'LIMIT', 0, 1)[1]
    if not name then break end
    local deadline_ms = redis.call('ZSCORE', deadlines, name)
    if deadline_ms and tonumber(deadline_ms) <= now_ms then
        from = '(' .. name
    else
        found[#found + 1] = name
        -- A zero byte ends the namespace, so all its names are below this one.
        from = '(' .. string.sub(name, 1, string.find(name, '%z') - 1) .. '\1'
    end
end
return found
