-- Replaces an item's vectors, unless the item has changed since it was read.
--
-- KEYS: the item, its vectors.
-- ARGV: the item as it was read, its new vectors ('': none).
if redis.call('GET', KEYS[1]) ~= ARGV[1] or redis.call('EXISTS', KEYS[2]) == 0 then return 0 end
-- Merges assume that vectors change only with their item, so advance its update time.
local created, updated, rest = string.match(ARGV[1], '^(%d+) (%d+) (.*)')
redis.call('SET', KEYS[1], created .. string.format(' %.0f ', updated + 1) .. rest, 'KEEPTTL')
if ARGV[2] == '' then redis.call('DEL', KEYS[2]) else redis.call('JSON.SET', KEYS[2], '$', ARGV[2]) end
return 1
