-- Moves the deadlines of items that were read.
--
-- KEYS: the deadlines, then for each item its key and that of its vectors.
-- ARGV: for each item its name in the index and its TTL in milliseconds.
local time = redis.call('TIME')
local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)
for i = 2, #KEYS, 2 do
    local name, ttl = ARGV[i - 1], ARGV[i]
    if redis.call('PEXPIRE', KEYS[i], ttl) == 1 then
        redis.call('PEXPIRE', KEYS[i + 1], ttl)
        redis.call('ZADD', KEYS[1], now_ms + ttl, name)
    end
end
return 1
