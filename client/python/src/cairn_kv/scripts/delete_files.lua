-- Deletes files once, though the command may come twice.
--
-- KEYS: the index, the id of this write, then the files. ARGV: how long the id is kept, then their paths.
if redis.call('EXISTS', KEYS[2]) == 1 then return 1 end
for i = 3, #KEYS do
    -- After any DEL a full Redis would take the id, and so grow by each delete of nothing.
    if redis.call('EXISTS', KEYS[i]) == 1 or redis.call('ZSCORE', KEYS[1], ARGV[i - 1]) then
        redis.call('DEL', KEYS[i])
        redis.call('ZREM', KEYS[1], ARGV[i - 1])
    end
end
-- Deleting must work when memory is full, though this does not.
redis.pcall('SET', KEYS[2], '', 'PX', ARGV[1])
return 1
