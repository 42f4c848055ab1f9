-- Makes a thread of what another one's keys were dumped to.
--
-- KEYS: the new thread's data, its index, the id of this write.
-- ARGV: how long the id is kept, how long the thread lives (0: for ever), both dumps.
-- Returns 0 if there is such a thread already. One of its keys alone is the rest of a write that failed.
if redis.call('EXISTS', KEYS[3]) == 1 then return 1 end
if redis.call('EXISTS', KEYS[1], KEYS[2]) == 2 then return 0 end
begin(KEYS[3], ARGV[1])
for i = 1, 2 do
    change('RESTORE', KEYS[i], ARGV[2], ARGV[i + 2], 'REPLACE')
    undone_by('DEL', KEYS[i])
end
return 1
