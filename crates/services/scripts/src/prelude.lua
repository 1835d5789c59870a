-- Builds the globals of scripts from the libraries of the engine and the functions in Rust.
--
-- Lua 5.1 has no read-only tables. A script gets empty proxies, and each function with raw access knows them.
-- A local has the name of the function that it holds, because Lua puts that name into errors.
--
-- Invariant: no script gets a table that outlives its run, except a proxy.

local native, libraries, loading_redis = ...
local caught, uncaught, work, step, integer = native.caught, native.uncaught, native.work, native.step, native.integer
local error, type, select, next, pairs, unpack = error, type, select, next, pairs, unpack
local rawget, rawset, setmetatable, pcall, xpcall = rawget, rawset, setmetatable, pcall, xpcall
local collectgarbage, gcinfo = collectgarbage, gcinfo

local READ_ONLY = "Attempt to modify a readonly table"
-- A table function in C may move this many elements, or sort or join this many, without the hook.
local MOVES_MAX, SHORT_LENGTH_MAX = 2 ^ 18, 32

local G = {}
for name in ("_VERSION assert error gcinfo getmetatable ipairs rawequal select tonumber tostring type"):gmatch("%S+") do
  G[name] = _G[name]
end

-- Proxies.

local contents = {}

local function refuse_write() error(READ_ONLY) end

local hidden_metatable = setmetatable({}, { __newindex = refuse_write })
getmetatable(hidden_metatable).__metatable = hidden_metatable
contents[hidden_metatable] = {}

local function protect(content)
  local metatable = { __index = content, __newindex = refuse_write, __metatable = hidden_metatable }
  local proxy = setmetatable({}, metatable)
  contents[proxy] = content
  return proxy, metatable
end

local strict = {
  __index = function(_, name)
    if type(name) ~= "string" and type(name) ~= "number" then
      error("Second argument to luaProtectedTableError must be a string or number")
    end
    error("Script attempted to access nonexistent global variable '" .. name .. "'")
  end,
}

function G.rawget(t, ...) return rawget(contents[t] or t, ...) end
function G.next(t, key) return next(contents[t] or t, key) end

function G.pairs(t)
  if contents[t] then return G.next, t, nil end
  return pairs(t)
end

function G.rawset(t, ...)
  if contents[t] then error(READ_ONLY, 0) end
  return rawset(t, ...)
end

function G.setmetatable(t, ...)
  if contents[t] then error(READ_ONLY, 0) end
  return setmetatable(t, ...)
end

-- Errors. After a stop, each function that catches errors raises the next.

local function admit(failure)
  local goes_on, value = caught(failure)
  if not goes_on then error(nil) end
  return value
end

local function after_pcall(is_ok, ...)
  if is_ok then return true, ... end
  local value = admit((...))
  if type(value) == "table" and type(rawget(value, "err")) == "string" then return false, value.err end
  return false, value
end

local function after_catch(is_ok, ...)
  if is_ok then return true, ... end
  return false, admit((...))
end

function G.pcall(...) return after_pcall(pcall(...)) end

function G.xpcall(body, ...)
  if select("#", ...) == 0 then error("bad argument #2 to 'xpcall' (value expected)") end
  local handler = ...
  return after_catch(xpcall(body, function(failure)
    local goes_on, value = caught(failure)
    if goes_on then return handler(value) end
  end))
end

-- Coroutines. Each new one counts its instructions from zero, so a tree of short ones would never reach the hook.

local create, resume = coroutine.create, coroutine.resume

function coroutine.create(body)
  step()
  return create(body)
end

function coroutine.resume(...) return after_catch(resume(...)) end

local function after_wrapped(is_ok, ...)
  if is_ok then return ... end
  error(admit((...)))
end

function coroutine.wrap(body)
  step()
  local wrap = create
  local thread = wrap(body)
  return function(...) return after_wrapped(resume(thread, ...)) end
end

-- The rest of the base library.

-- The length of the range can overflow in C (CVE-2025-46817).
function G.unpack(t, first, last)
  if type(t) ~= "table" then return unpack(t) end
  if first == nil then first = 1 else first = integer(first, 2, "unpack") end
  if last == nil then last = #t else last = integer(last, 3, "unpack") end
  if last - first >= 8000 then error("too many results to unpack") end
  if last - first > 100 then work(last - first) end
  -- The loop in C also counts one beyond the last index.
  if last >= 2 ^ 31 - 1 then
    local copy = {}
    for index = first, last do copy[index - first + 1] = rawget(t, index) end
    return unpack(copy, 1, last - first + 1)
  end
  return unpack(t, first, last)
end

-- The settings of the collector would outlast the run, so a script cannot change them.
function G.collectgarbage(option)
  if option == "stop" or option == "restart" then return 0 end
  if option == "setpause" or option == "setstepmul" then return 200 end
  if option ~= "count" then work(gcinfo() * 256) end
  return collectgarbage(option)
end

local concat, loadstring = table.concat, native.loadstring
G.loadstring = loadstring

-- The reader has finished before the compiler starts, so no code of the script runs inside the parser.
local function read_all(reader)
  local pieces = {}
  while true do
    local piece = reader()
    if piece == nil or piece == "" then return concat(pieces) end
    if type(piece) ~= "string" and type(piece) ~= "number" then error("reader function must return a string") end
    pieces[#pieces + 1] = piece
  end
end

function G.load(reader, name)
  if type(reader) ~= "function" then error("bad argument #1 to 'load' (function expected, got " .. type(reader) .. ")") end
  local is_ok, source = after_catch(pcall(read_all, reader))
  if not is_ok then return nil, source end
  return loadstring(source, name or "=(load)")
end

-- Tables. A few elements can give a table the length 2^29, so lengths say nothing about memory.

local insert, remove, sort = table.insert, table.remove, table.sort

function table.insert(t, ...)
  if contents[t] then error(READ_ONLY, 0) end
  if select("#", ...) ~= 2 or type(t) ~= "table" then return insert(t, ...) end
  local position, value = ...
  position = integer(position, 2, "insert")
  local moves = #t + 1 - position
  if moves <= MOVES_MAX then
    if moves > 100 then work(moves) end
    return insert(t, position, value)
  end
  for index = #t, position, -1 do rawset(t, index + 1, rawget(t, index)) end
  rawset(t, position, value)
end

function table.remove(t, position)
  if position == nil or type(t) ~= "table" then return remove(t) end
  position = integer(position, 2, "remove")
  local length = #t
  if position < 1 or length - position <= MOVES_MAX then
    if position >= 1 and length - position > 100 then work(length - position) end
    return remove(t, position)
  end
  local value = rawget(t, position)
  for index = position, length - 1 do rawset(t, index, rawget(t, index + 1)) end
  rawset(t, length, nil)
  return value
end

-- A loop in C reaches the hook only if it calls a function in Lua.
local function hooked(callback)
  if type(callback) ~= "function" then return callback end
  return function(a, b) return (callback(a, b)) end
end

local function is_less(a, b) return a < b end

function table.sort(t, order)
  if type(t) == "table" and #t > SHORT_LENGTH_MAX then
    if order == nil then order = is_less else order = hooked(order) end
  end
  step()
  return sort(t, order)
end

-- The cost assumes numbers, which C must format.
function table.concat(t, separator, first, last)
  if type(t) == "table" then
    local count = (type(last) == "number" and last or #t) - (type(first) == "number" and first or 1)
    if count > SHORT_LENGTH_MAX then work((count < MOVES_MAX and count or MOVES_MAX) * 32) end
  end
  return concat(t, separator, first, last)
end

local maxn = table.maxn

function table.maxn(t)
  if type(t) ~= "table" then return maxn(t) end
  local most = 0
  for key in next, t do
    if type(key) == "number" and key > most then most = key end
  end
  return most
end

local foreach, foreachi = table.foreach, table.foreachi
function table.foreach(t, callback) return foreach(contents[t] or t, hooked(callback)) end
function table.foreachi(t, callback) return foreachi(t, hooked(callback)) end

-- Strings and numbers.

local gmatch, match_next = native.gmatch, native.match_next

function string.gmatch(...)
  local subject, pattern = gmatch(...)
  local offset = 0
  local function advance(next_offset, ...)
    if not next_offset then return end
    offset = next_offset
    return ...
  end
  return function() return advance(match_next(subject, pattern, offset)) end
end

string.gfind, string.find, string.match = string.gmatch, native.find, native.match
string.gsub, string.rep = native.gsub, native.rep
math.random, math.randomseed = native.random, native.randomseed

-- The environments.

libraries.string, libraries.table, libraries.math, libraries.coroutine = string, table, math, coroutine
for name, library in pairs(libraries) do G[name] = protect(library) end
G.server = G.redis
getmetatable("").__metatable = protect({ __index = G.string })
G._G = protect(setmetatable(G, strict))

local loading = { redis = protect(setmetatable(loading_redis, strict)) }
loading.server = loading.redis
setmetatable(loading, strict)
local library_globals, library_metatable = protect(loading)

local function report(failure)
  local _, value = uncaught(failure)
  return value
end

local SCRIPT, FUNCTION, TOP_LEVEL = 1, 2, 3

local function leave(is_ok, value)
  G.KEYS, G.ARGV = nil, nil
  return is_ok, value
end

-- The top level of a library sees few globals. Its functions share its environment, but see all globals.
local function enter(entry, body, keys, arguments)
  library_metatable.__index = entry == TOP_LEVEL and loading or G
  -- A stop may have kept the last run from leaving.
  if entry == SCRIPT then G.KEYS, G.ARGV = keys, arguments else G.KEYS, G.ARGV = nil, nil end
  if entry == FUNCTION then return leave(xpcall(function() return body(keys, arguments) end, report)) end
  return leave(xpcall(body, report))
end

return G._G, library_globals, enter
