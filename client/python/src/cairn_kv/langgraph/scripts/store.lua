-- Puts and deletes items of a store, all of them or none.
--
-- KEYS: the index, the deadlines, the id of this write, then for each item its key and that of its vectors.
-- ARGV: how long the id is kept, the time in microseconds, then for each item its name in the index,
--       its TTL in milliseconds (0: none), its value ('': it is deleted) and its vectors ('': none).
local index, deadlines, id = KEYS[1], KEYS[2], KEYS[3]

-- A client sends a write again when the connection broke before the reply came.
if redis.call('EXISTS', id) == 1 then return 0 end
local time = redis.call('TIME')
local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)
for i = 4, #KEYS, 2 do
    local item, vectors, at = KEYS[i], KEYS[i + 1], 3 + (i - 4) * 2
    local name, ttl, value = ARGV[at], tonumber(ARGV[at + 1]), ARGV[at + 2]
    redis.call('DEL', vectors)
    if ARGV[at + 3] ~= '' then
        redis.call('JSON.SET', vectors, '$', ARGV[at + 3])
        if ttl > 0 then redis.call('PEXPIRE', vectors, ttl) end
    end
    if value == '' then
        redis.call('DEL', item)
        redis.call('ZREM', index, name)
        redis.call('ZREM', deadlines, name)
    else
        local created = string.match(redis.call('GETRANGE', item, 0, 31), '^%d+') or ARGV[2]
        local text = created .. ' ' .. ARGV[2] .. ' ' .. ARGV[at + 1] .. ' ' .. value
        redis.call('ZADD', index, 0, name)
        if ttl > 0 then
            redis.call('SET', item, text, 'PX', ttl)
            redis.call('ZADD', deadlines, now_ms + ttl, name)
        else
            redis.call('SET', item, text)
            redis.call('ZREM', deadlines, name)
        end
    end
end
-- Deleting must work when memory is full, though this does not.
redis.pcall('SET', id, '', 'PX', ARGV[1])
return 1
