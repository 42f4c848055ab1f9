-- Copies a thread, where both threads are in one place.
--
-- KEYS: the thread's data, its index, the new thread's data, its index, the id of this write.
-- ARGV: how long the id is kept.
-- Returns 0 if there is such a thread already. One of its keys alone is the rest of a write that failed.
if redis.call('EXISTS', KEYS[5]) == 1 then return 1 end
if redis.call('EXISTS', KEYS[3], KEYS[4]) == 2 then return 0 end
begin(KEYS[5], ARGV[1])
for i = 1, 2 do
    change('COPY', KEYS[i], KEYS[i + 2], 'REPLACE')
    undone_by('DEL', KEYS[i + 2])
end
return 1
