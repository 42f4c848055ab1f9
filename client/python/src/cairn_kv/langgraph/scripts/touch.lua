-- Moves the deadlines of items that were read.
--
-- A snapshot, a replica or a full server may refuse that, and the read counts all the same. The item's own
-- deadline moves last, so that no item outlives its vectors or its name in the index. PEXPIRE comes first,
-- because a full Redis refuses ZADD as a script's first write.
--
-- KEYS: the deadlines, then for each item its key and that of its vectors.
-- ARGV: for each item its name in the index.
local time = redis.call('TIME')
local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)
local function done(...) return type(redis.pcall(...)) ~= 'table' end
for n, name in ipairs(ARGV) do
    local item, vectors = KEYS[2 * n], KEYS[2 * n + 1]
    -- Somebody may have given the item another TTL since it was read, or none.
    local ttl_ms = string.match(redis.call('GETRANGE', item, 0, 63), '^%d+ %d+ ([1-9]%d*) ')
    if ttl_ms and done('PEXPIRE', vectors, ttl_ms) and done('ZADD', KEYS[1], now_ms + ttl_ms, name) then
        done('PEXPIRE', item, ttl_ms)
    end
end
return 1
