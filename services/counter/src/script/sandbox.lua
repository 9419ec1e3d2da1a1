-- Builds the environment of the scripts, and returns it with the function that runs one.
--
-- Scripts share an interpreter, so each table that they can reach is a read-only proxy. A function
-- of Lua's library is left out if it reaches files, bytecode, environments or the collector. It is
-- wrapped if it could catch a limit, write past a proxy, or run for long without calling the hook.
-- A wrapped function keeps its name as a local, because Lua's error messages show that name.

local host = ...
local catch, describe, scan, fail = host.catch, host.describe, host.scan, host.fail
local error, type, select, tonumber, tostring = error, type, select, tonumber, tostring
local pcall, xpcall, rawset, rawget, unpack = pcall, xpcall, rawset, rawget, unpack
local resume, rep, sub, byte = coroutine.resume, string.rep, string.sub, string.byte
local insert, remove, sort, concat = table.insert, table.remove, table.sort, table.concat
local foreach, foreachi = table.foreach, table.foreachi

local READ_ONLY = "Attempt to modify a readonly table"
-- No table within the limit of memory has more elements. A sparse one may claim to.
local MAX_ELEMENTS = host.memory_bytes / 16
local proxies = {}

local function protect(content)
  local proxy = setmetatable({}, {
    __index = content,
    __newindex = function() error(READ_ONLY, 2) end,
    __metatable = false,
  })
  proxies[proxy] = true
  return proxy
end

local function is_far(index)
  index = tonumber(index)
  return index and not (-MAX_ELEMENTS <= index and index <= MAX_ELEMENTS)
end

local function check_range(list, position)
  if type(list) == "table" and (is_far(position) or is_far(#list)) then
    error("not enough memory", 0)
  end
end

local function text_argument(value, position, name)
  local kind = type(value)
  if kind ~= "string" and kind ~= "number" then
    local problem = "(string expected, got " .. kind .. ")"
    fail("bad argument #" .. position .. " to '" .. name .. "' " .. problem)
  end
  return value .. ""
end

-- Errors

local function after_resume(is_ok, ...)
  if is_ok then return true, ... end
  return false, catch((...))
end

-- As in Redis 7, pcall gives the text of an error reply.
local function after_pcall(is_ok, ...)
  if is_ok then return true, ... end
  local problem = catch((...))
  local text = type(problem) == "table" and problem.err
  if type(text) == "string" or type(text) == "number" then return false, text end
  return false, problem
end

local function safe_xpcall(body, handler)
  -- After the hook has raised an error, Lua runs a handler without the hook.
  return after_resume(xpcall(body, function(problem)
    return handler(catch(problem))
  end))
end

function coroutine.resume(...) return after_resume(resume(...)) end

-- Strings

string.dump, string.gfind = nil, nil
string.find, string.match = host.find, host.match

function string.rep(...)
  local text, count = ...
  if text == "" and tonumber(count) then return "" end
  return rep(...)
end

local function finished(...)
  for at = 1, select("#", ...) do
    if not select(at, ...) then fail("unfinished capture") end
  end
  return ...
end

function string.gmatch(text, pattern)
  text, pattern = text_argument(text, 1, "gmatch"), text_argument(pattern, 2, "gmatch")
  local start = 1
  local function advance(first, last, ...)
    if not first then return end
    start = last < first and last + 2 or last + 1
    return finished(...)
  end
  return function() return advance(scan(text, pattern, start, false)) end
end

local function expand(template, whole, ...)
  local pieces, start = {}, 1
  while true do
    local at = scan(template, "%%", start, false)
    if not at then break end
    local code = byte(template, at + 1) or 0
    local piece = string.char(code)
    if code == 48 then
      piece = whole
    elseif 48 < code and code <= 57 then
      if code - 48 > select("#", ...) then fail("invalid capture index") end
      piece = finished((select(code - 48, ...)))
    end
    pieces[#pieces + 1] = sub(template, start, at - 1) .. piece
    start = at + 2
  end
  return concat(pieces) .. sub(template, start)
end

function string.gsub(text, pattern, replacement, most)
  text, pattern = text_argument(text, 1, "gsub"), text_argument(pattern, 2, "gsub")
  local kind = type(replacement)
  if most ~= nil and not tonumber(most) then
    fail("bad argument #4 to 'gsub' (number expected, got " .. type(most) .. ")")
  elseif kind ~= "string" and kind ~= "number" and kind ~= "table" and kind ~= "function" then
    fail("bad argument #3 to 'gsub' (string/function/table expected)")
  end
  most = tonumber(most) or #text + 1
  local is_anchored = byte(pattern) == 94
  if is_anchored then pattern = sub(pattern, 2) end
  local pieces, copied, start, count = {}, 0, 1, 0
  local function replace(first, last, ...)
    if not first then return false end
    local whole, piece = sub(text, first, last), nil
    if kind == "function" then
      piece = replacement(finished(...))
    elseif kind == "table" then
      piece = replacement[finished((...))]
    else
      piece = expand(replacement .. "", whole, ...)
    end
    if piece and type(piece) ~= "string" and type(piece) ~= "number" then
      fail("invalid replacement value (a " .. type(piece) .. ")")
    end
    count = count + 1
    pieces[count] = sub(text, copied + 1, first - 1) .. (piece or whole)
    copied, start = last, last < first and last + 2 or last + 1
    return not is_anchored
  end
  while count + 1 <= most and replace(scan(text, pattern, start, is_anchored)) do end
  return concat(pieces) .. sub(text, copied + 1), count
end

-- Tables

function table.insert(...)
  local list, position = ...
  if proxies[list] then error(READ_ONLY, 0) end
  if select("#", ...) > 2 then check_range(list, position) end
  insert(...)
end

function table.remove(...)
  check_range(...)
  return remove(...)
end

local function is_less(one, other) return one < other end

-- The hook counts only Lua's instructions, so a loop in C must not call straight into C.
local function counted(callback)
  if type(callback) ~= "function" then return callback end
  return function(one, other) return (callback(one, other)) end
end

function table.sort(list, order)
  check_range(list)
  sort(list, order == nil and is_less or counted(order))
end

function table.foreach(list, visit) return foreach(list, counted(visit)) end

function table.foreachi(list, visit)
  check_range(list)
  return foreachi(list, counted(visit))
end

local function safe_unpack(...)
  local list, first, last = ...
  -- Lua's own check of the range may overflow.
  check_range(list, first)
  check_range(list, last)
  return unpack(...)
end

local function safe_rawset(...)
  if proxies[(...)] then error(READ_ONLY, 0) end
  return rawset(...)
end

-- A tail call into Lua would drop the script's frame, and with it the line for an error.
local as_builtin = host.as_builtin
for _, name in ipairs({ "rep", "gmatch", "gsub" }) do string[name] = as_builtin(string[name]) end
for _, name in ipairs({ "insert", "remove", "sort" }) do table[name] = as_builtin(table[name]) end
safe_unpack, safe_rawset = as_builtin(safe_unpack), as_builtin(safe_rawset)

math.random, math.randomseed = host.random, host.randomseed

local globals = {
  _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable,
  ipairs = ipairs, next = next, pairs = pairs, rawequal = rawequal, rawget = rawget,
  select = select, setmetatable = setmetatable, tonumber = tonumber, tostring = tostring,
  type = type, rawset = safe_rawset, unpack = safe_unpack, xpcall = safe_xpcall,
  pcall = function(...) return after_pcall(pcall(...)) end,
  coroutine = protect(coroutine), math = protect(math), string = protect(string),
  table = protect(table), redis = protect(host.redis),
}
setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
globals._G = protect(globals)
getmetatable("").__metatable = protect({ __index = globals.string })

local function handle(problem)
  problem = catch(problem)
  if type(problem) == "table" then return describe(rawget(problem, "err")) end
  return describe(tostring(problem), "ERR ")
end

local arguments, write_plain = host.arguments, host.write_plain

-- Returns nothing if it has written the reply. Otherwise returns whether the script has succeeded,
-- and its result or its error reply.
return globals._G, function(launch, script)
  globals.KEYS, globals.ARGV = arguments(launch)
  return write_plain(launch, xpcall(script, handle))
end
