-- What scripts call and what is written in Lua itself: functions that call back into the script, and
-- loops that Lua's own library runs without anybody counting. Each does what the function of that name
-- in Lua 5.1 does, and complains in its words.
--
-- `lua` has Lua's own functions, `native` those of this crate. `guarded` leads from each table that
-- scripts must not change, and see empty, to the one that it stands for.

local lua, native, guarded = ...

local getmetatable, next, rawget, rawset = lua.getmetatable, lua.next, lua.rawget, lua.rawset
local select, setmetatable, tonumber, type = lua.select, lua.setmetatable, lua.tonumber, lua.type
local raw_pcall, raw_xpcall, raw_unpack = lua.pcall, lua.xpcall, lua.unpack
local raw_resume = lua.coroutine.resume
local concat, fmod, sub = lua.table.concat, lua.math.fmod, lua.string.sub
local bad_argument, expected, fail = native.bad_argument, native.expected, native.fail
local readonly, settle, compile = native.readonly, native.settle, native.compile
local plain_gsub, gsub_arguments, search = native.gsub, native.gsub_arguments, native.search

local base, coroutine, string, table = {}, {}, {}, {}

-- An integer as C takes it from argument `n`.
local function integer(n, value)
  local number = (type(value) == 'number' or type(value) == 'string') and tonumber(value)
  if not number then bad_argument(n, 'number expected, got ' .. type(value)) end
  if number % 1 ~= 0 then number = number - fmod(number, 1) end
  return number
end

-- Errors -------------------------------------------------------------------------------------------

-- The error that the script catches. `settle` makes it of a userdata, or throws on what ends the script.
local function error_value(value)
  local kind = type(value)
  if kind == 'userdata' then return settle(value) end
  if kind == 'string' and sub(value, 1, 8) == '[cairn]:' then return settle(value) end
  return value
end

local function caught(ok, value, ...)
  if ok then return true, value, ... end
  value = error_value(value)
  if type(value) == 'table' then
    -- Redis gives the text of its own errors, as it did when they had no table.
    local text = value.err
    if type(text) == 'string' or type(text) == 'number' then return false, text end
    return false, value, text
  end
  return false, value
end

function base.pcall(...)
  if select('#', ...) == 0 then return false, 'attempt to call a boolean value' end
  return caught(raw_pcall(...))
end

local function thrown(ok, value, ...)
  if ok then return true, value, ... end
  return false, error_value(value)
end

function base.xpcall(...)
  if select('#', ...) < 2 then bad_argument(2, 'value expected') end
  local call, handler = ...
  return thrown(raw_xpcall(call, function(value)
    if type(handler) ~= 'function' then return 'error in error handling' end
    local ok, settled = raw_pcall(error_value, value)
    -- What ends the script is not for its handler.
    if not ok then return value end
    return handler(settled)
  end))
end

function coroutine.resume(...)
  if type((...)) ~= 'thread' then bad_argument(1, 'coroutine expected') end
  return thrown(raw_resume(...))
end

-- Tables that stand for others ---------------------------------------------------------------------

function base.pairs(...)
  local t = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  local real = guarded[t]
  if real then return function(_, key) return next(real, key) end, t, nil end
  return next, t, nil
end

function base.next(...)
  local t, key = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  return next(guarded[t] or t, key)
end

function base.getmetatable(...)
  if select('#', ...) == 0 then bad_argument(1, 'value expected') end
  return getmetatable((...)) or nil
end

function base.setmetatable(...)
  local t, metatable = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  if type(metatable) ~= 'table' and (metatable ~= nil or select('#', ...) < 2) then
    bad_argument(2, 'nil or table expected')
  end
  if guarded[t] then readonly() end
  return setmetatable(t, metatable)
end

function base.rawget(...)
  local t, key = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  return rawget(guarded[t] or t, key)
end

function base.rawset(...)
  local t, key, value = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  if guarded[t] then readonly() end
  return rawset(t, key, value)
end

-- Lists --------------------------------------------------------------------------------------------

function base.unpack(...)
  local t, first, last = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  first = first == nil and 1 or integer(2, first)
  last = last == nil and #t or integer(3, last)
  -- As many as fit on Lua's stack; its own check is wrong for the largest ranges.
  -- The arguments lie there too.
  if first == 1 and last == #t and last < 8000 then return raw_unpack(t) end
  if not (last - first < 7997) then fail('too many results to unpack') end
  -- C cuts both ends to 32 bits, which may turn an empty range into the largest.
  if first > last then return end
  return raw_unpack(t, first, last)
end

function table.insert(...)
  local t, position, value = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  if guarded[t] then readonly() end
  local count, last = select('#', ...), #t + 1
  if count == 2 then
    rawset(t, last, position)
    return
  end
  if count ~= 3 then fail("wrong number of arguments to 'insert'") end
  position = integer(2, position)
  if position > last then last = position end
  for i = last, position + 1, -1 do rawset(t, i, rawget(t, i - 1)) end
  rawset(t, position, value)
end

function table.remove(...)
  local t, position = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  local last = #t
  position = position == nil and last or integer(2, position)
  if position < 1 or position > last then return end
  local value = rawget(t, position)
  for i = position, last - 1 do rawset(t, i, rawget(t, i + 1)) end
  rawset(t, last, nil)
  return value
end

function table.foreachi(...)
  local t, call = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  if type(call) ~= 'function' then expected(2, 'function', ...) end
  for i = 1, #t do
    local value = call(i, rawget(t, i))
    if value ~= nil then return value end
  end
end

local function less(a, b) return a < b end

-- Lua 5.1's quicksort, step by step: what an unstable sort does with equals is seen. False when the
-- order contradicts itself.
local function sort(t, low, high, before)
  while low < high do
    local a, b = t[low], t[high]
    if before(b, a) then
      t[low] = b
      t[high] = a
    end
    if high - low == 1 then break end
    local i = (low + high - (low + high) % 2) / 2
    a, b = t[i], t[low]
    if before(a, b) then
      t[i] = b
      t[low] = a
    else
      b = t[high]
      if before(b, a) then
        t[i] = b
        t[high] = a
      end
    end
    if high - low == 2 then break end
    local pivot = t[i]
    t[i] = t[high - 1]
    t[high - 1] = pivot
    i = low
    local j = high - 1
    while true do
      i = i + 1
      a = t[i]
      while before(a, pivot) do
        if i > high then return false end
        i = i + 1
        a = t[i]
      end
      j = j - 1
      b = t[j]
      while before(pivot, b) do
        if j < low then return false end
        j = j - 1
        b = t[j]
      end
      if j < i then break end
      t[i] = b
      t[j] = a
    end
    a, b = t[high - 1], t[i]
    t[high - 1] = b
    t[i] = a
    if i - low < high - i then
      j, i, low = low, i - 1, i + 1
    else
      j, i, high = i + 1, high, i - 1
    end
    if not sort(t, j, i, before) then return false end
  end
  return true
end

function table.sort(...)
  local t, before = ...
  if type(t) ~= 'table' then expected(1, 'table', ...) end
  if before ~= nil and type(before) ~= 'function' then expected(2, 'function', ...) end
  if not sort(t, 1, #t, before or less) then fail('invalid order function for sorting') end
end

-- Strings ------------------------------------------------------------------------------------------

function string.gsub(...)
  local _, _, replace = ...
  if type(replace) ~= 'function' then return plain_gsub(...) end
  local s, pattern, most, anchored = gsub_arguments(...)
  -- `at`: how many bytes of `s` are dealt with.
  local pieces, n, at, count = {}, 0, 0, 0

  local function put(from, to, ...)
    if not from then return false end
    count = count + 1
    if from > at then
      n = n + 1
      pieces[n] = sub(s, at + 1, from)
    end
    local value = replace(...)
    if not value then
      value = sub(s, from + 1, to)
    elseif type(value) ~= 'string' and type(value) ~= 'number' then
      fail('invalid replacement value (a ' .. type(value) .. ')')
    end
    n = n + 1
    pieces[n] = value
    at = to
    if to > from then return true end
    if from == #s then return false end
    -- After an empty match the next character stays as it is.
    n = n + 1
    at = from + 1
    pieces[n] = sub(s, at, at)
    return true
  end

  while count < most and put(search(s, pattern, at, anchored)) and not anchored do end
  pieces[n + 1] = sub(s, at + 1)
  return concat(pieces), count
end

function string.gmatch(...)
  local s, pattern = native.gmatch_arguments(...)
  local at = 0

  local function give(from, to, ...)
    if not from then return end
    at = to > from and to or to + 1
    return ...
  end

  return function() return give(search(s, pattern, at, false)) end
end
string.gfind = string.gmatch

-- Code ---------------------------------------------------------------------------------------------

-- Lua's own would run the script's function in the middle of its parser.
function base.load(...)
  local read, name = ...
  if type(read) ~= 'function' then expected(1, 'function', ...) end
  local pieces, n = {}, 0
  while true do
    local ok, piece = thrown(raw_pcall(read))
    if not ok then return nil, piece end
    if piece == nil or piece == '' then break end
    if type(piece) ~= 'string' and type(piece) ~= 'number' then
      return nil, 'reader function must return a string'
    end
    n = n + 1
    pieces[n] = piece
  end
  return compile(concat(pieces), name == nil and '=(load)' or name)
end

-- Runs ---------------------------------------------------------------------------------------------

-- Returns the entry points for a script and for a library function.
local function starters(globals, handler)
  local function start_script(script, keys, args)
    globals.KEYS, globals.ARGV = keys, args
    return raw_xpcall(script, handler)
  end

  local function start_function(callback, keys, args)
    return raw_xpcall(function() return callback(keys, args) end, handler)
  end

  return start_script, start_function
end

return base, coroutine, string, table, starters
