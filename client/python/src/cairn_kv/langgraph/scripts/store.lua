-- Puts and deletes items of a store, all of them or none.
--
-- KEYS: the index, the deadlines, the id of this write, then for each item its key and that of its vectors.
-- ARGV: how long the id is kept, the time in microseconds, then for each item its name in the index,
--       its TTL in milliseconds (0: none), its value ('': it is deleted) and its vectors ('': none).
local index, deadlines, id = KEYS[1], KEYS[2], KEYS[3]
if redis.call('EXISTS', id) == 1 then return 0 end
local time = redis.call('TIME')
local now_ms = time[1] * 1000 + math.floor(time[2] / 1000)

local function put_vectors(key, document, ttl_ms)
    local before = redis.call('JSON.GET', key)
    change('JSON.SET', key, '$', document)
    if before then undone_by('JSON.SET', key, '$', before) else undone_by('DEL', key) end
    if before or ttl_ms ~= '0' then expire(key, ttl_ms) end
end

local function put_name(name, ttl_ms)
    if change('ZADD', index, 0, name) == 1 then undone_by('ZREM', index, name) end
    local before = redis.call('ZSCORE', deadlines, name)
    if ttl_ms ~= '0' then
        change('ZADD', deadlines, now_ms + ttl_ms, name)
        if not before then undone_by('ZREM', deadlines, name) end
    elseif before then
        change('ZREM', deadlines, name)
    end
    if before then undone_by('ZADD', deadlines, before, name) end
end

local function put_item(key, value, ttl_ms)
    local before = redis.call('GET', key)
    local created = before and string.match(before, '^%d+') or ARGV[2]
    change('SET', key, created .. ' ' .. ARGV[2] .. ' ' .. ttl_ms .. ' ' .. value, 'KEEPTTL')
    if before then undone_by('SET', key, before, 'KEEPTTL') else undone_by('DEL', key) end
    if before or ttl_ms ~= '0' then expire(key, ttl_ms) end
end

local has_begun = false
for i = 4, #KEYS, 2 do
    local name, ttl_ms, value, document = unpack(ARGV, 2 * i - 5, 2 * i - 2)
    if value ~= '' then
        if not has_begun then begin(id, ARGV[1]) end
        has_begun = true
        if document ~= '' then put_vectors(KEYS[i + 1], document, ttl_ms) end
        put_name(name, ttl_ms)
        put_item(KEYS[i], value, ttl_ms)
    end
end
-- Deletes come last: they need no memory, and could not be taken back without any.
for i = 4, #KEYS, 2 do
    local name, _, value, document = unpack(ARGV, 2 * i - 5, 2 * i - 2)
    if document == '' and redis.call('EXISTS', KEYS[i + 1]) == 1 then change('DEL', KEYS[i + 1]) end
    -- After any DEL a full Redis would take the id, and so grow by each delete of nothing.
    if value == '' and (redis.call('EXISTS', KEYS[i]) == 1 or redis.call('ZSCORE', index, name)) then
        change('DEL', KEYS[i])
        change('ZREM', index, name)
        change('ZREM', deadlines, name)
    end
end
-- Deleting must work when memory is full, though this does not.
if not has_begun then redis.pcall('SET', id, '', 'PX', ARGV[1]) end
return 1
