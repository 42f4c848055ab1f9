-- Stores a file. Returns 0 if the file is not the expected one.
--
-- KEYS: the index, the id of this write, the file.
-- ARGV: how long the id is kept, the path, the content, the SHA-1 of the expected string ('': any or none).
local index, id, file = KEYS[1], KEYS[2], KEYS[3]
if redis.call('EXISTS', id) == 1 then return 1 end
if ARGV[4] ~= '' and redis.sha1hex(redis.call('GET', file) or '') ~= ARGV[4] then return 0 end
local time = redis.call('TIME')
local now_us = string.format('%s%06d', time[1], time[2])
local created_us = string.match(redis.call('GETRANGE', file, 0, 31), '^%d+') or now_us
begin(id, ARGV[1])
if change('ZADD', index, 0, ARGV[2]) == 1 then undone_by('ZREM', index, ARGV[2]) end
change('SET', file, created_us .. ' ' .. now_us .. ' ' .. ARGV[3])
return 1
