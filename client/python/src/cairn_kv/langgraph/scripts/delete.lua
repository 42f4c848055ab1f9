-- Deletes a thread once, though the command may come twice.
--
-- KEYS: the thread's data, its index, the id of this write. ARGV: how long the id is kept.
if redis.call('EXISTS', KEYS[3]) == 1 then return 1 end
-- After any DEL a full Redis would take the id, and so grow by each delete of nothing.
if redis.call('EXISTS', KEYS[1], KEYS[2]) > 0 then redis.call('DEL', KEYS[1], KEYS[2]) end
-- Deleting must work when memory is full, though this does not.
redis.pcall('SET', KEYS[3], '', 'PX', ARGV[1])
return 1
