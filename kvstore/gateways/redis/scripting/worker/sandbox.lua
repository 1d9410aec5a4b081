-- Builds the globals of one script, as Redis 7.0 has them, and removes all others.
--
-- `invoke` and `names_of` are Python functions. No Python object may reach the script, not even as
-- an error. Every script gets a new Lua state, so tables are read-only just for compatibility.
local invoke, names_of, seed = ...

local error, ipairs, pairs, pcall, rawget, select = error, ipairs, pairs, pcall, rawget, select
local loadstring, setfenv, setmetatable, xpcall = loadstring, setfenv, setmetatable, xpcall
local tostring, type, unpack = tostring, type, unpack
local byte, find, gmatch, gsub = string.byte, string.find, string.gmatch, string.gsub
local getinfo = debug.getinfo

local KEPT = {
  "_VERSION", "assert", "collectgarbage", "coroutine", "error", "gcinfo", "getfenv",
  "getmetatable", "ipairs", "math", "next", "pairs", "rawequal", "rawget", "rawset", "select",
  "setfenv", "string", "table", "tonumber", "tostring", "type", "unpack",
}
local OUT_OF_MEMORY = "not enough memory"
local READ_ONLY = "Attempt to modify a readonly table"

local globals = {}
for _, name in ipairs(KEPT) do globals[name] = _G[name] end
local null = newproxy()
math.randomseed(seed)

-- Read-only tables

local function refuse() error(READ_ONLY, 2) end
local hidden = setmetatable({}, { __newindex = refuse })
local is_read_only = {}

local function read_only(index)
  local proxy = setmetatable({}, { __index = index, __newindex = refuse, __metatable = hidden })
  is_read_only[proxy] = true
  return proxy
end

local environment = read_only(globals)
globals._G = environment

function globals.setmetatable(table, ...)
  if is_read_only[table] then error(READ_ONLY, 0) end
  return setmetatable(table, ...)
end

-- Running out of memory stops the script. Whatever could catch that error raises it again.
local function unless_out_of_memory(succeeded, ...)
  if not succeeded and ... == OUT_OF_MEMORY then error(OUT_OF_MEMORY, 0) end
  return succeeded, ...
end

function globals.loadstring(source, name)
  if byte(source) == 27 then return nil, "binary chunks are not allowed" end
  local chunk, problem = unless_out_of_memory(loadstring(source, name))
  return chunk and setfenv(chunk, environment), problem
end

-- Errors

local function message_of(problem)
  return type(problem) == "table" and rawget(problem, "err")
end

local function with_message(succeeded, ...)
  if succeeded then return true, ... end
  return false, message_of((...)) or (...)
end

function globals.pcall(...) return with_message(unless_out_of_memory(pcall(...))) end

function globals.xpcall(body, handler)
  return unless_out_of_memory(xpcall(body, function(problem)
    if problem == OUT_OF_MEMORY then return problem end
    return handler(problem)
  end))
end

local create, resume = coroutine.create, coroutine.resume

function coroutine.resume(...) return unless_out_of_memory(resume(...)) end

local function results_or_error(succeeded, ...)
  if not succeeded then error((...), 3) end
  return ...
end

function coroutine.wrap(body)
  local thread = create(body)
  return function(...) return results_or_error(unless_out_of_memory(resume(thread, ...))) end
end

local function fail(message) error({ err = "ERR " .. message }) end

-- `return redis.call(...)` drops the script's frame, so its line is noted when it indexes a library.
local last_line = 1

local function current_line()
  for level = 2, 20 do
    local frame = getinfo(level, "Sl")
    if not frame or frame.what == "tail" then break end
    if frame.source == "@user_script" then return frame.currentline end
  end
  return last_line
end

local function describe(problem)
  if problem == OUT_OF_MEMORY then return problem end
  last_line = current_line()
  if type(problem) ~= "table" then return "ERR " .. tostring(problem) end
  local message = message_of(problem)
  return type(message) == "string" and message or "ERR unknown error"
end

-- Libraries

local function library(name, members)
  for member in gmatch(names_of(name), "%S+") do
    members[member] = function(...)
      local succeeded, results, count = pcall(invoke, name, member, { ... }, select("#", ...))
      if not succeeded then error(OUT_OF_MEMORY, 0) end
      if results then return unpack(results, 1, count) end
      if name == "redis" then fail(count) end
      error("user_script:" .. current_line() .. ": " .. count, 0)
    end
  end
  return read_only(function(_, member)
    last_line = getinfo(2, "l").currentline
    return members[member]
  end)
end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = "7.0.15", REDIS_VERSION_NUM = 0x07000f,
}

function redis.call(...)
  local reply = redis.pcall(...)
  if message_of(reply) then error(reply) end
  return reply
end

local function is_one_string(...) return select("#", ...) == 1 and type((...)) == "string" end

function redis.status_reply(...)
  if not is_one_string(...) then return { err = "ERR wrong number or type of arguments" } end
  return { ok = ... }
end

function redis.error_reply(...)
  if not is_one_string(...) then return { err = "ERR wrong number or type of arguments" } end
  local message = gsub(..., "^%-", "")
  return { err = find(message, " ") and message or "ERR " .. message }
end

-- All writes are replicated, and there is no debugger.
function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end

function redis.set_repl(...)
  if select("#", ...) ~= 1 then fail("redis.set_repl() requires two arguments.") end
  if ... ~= 0 and ... ~= 1 and ... ~= 2 and ... ~= 3 then
    fail("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.acl_check_cmd() fail("kvstore does not support Redis ACLs") end

-- A library is built when the script first names it.
local unbuilt = { redis = redis, cjson = { null = null }, cmsgpack = {}, bit = {}, struct = {} }

setmetatable(globals, {
  __index = function(_, name)
    if name == "server" then return globals.redis end -- Valkey's name for it
    if not unbuilt[name] then
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end
    globals[name] = library(name, unbuilt[name])
    return globals[name]
  end,
})

-- Returns a function that runs the script. That function returns whether the script has returned,
-- its result or its error, and the line of the error.
local function start(code, keys, arguments)
  globals.KEYS, globals.ARGV = keys, arguments
  local script = setfenv(loadstring(code), environment)
  return function()
    local has_returned, result = xpcall(script, describe)
    return has_returned, result, last_line
  end
end

-- `getfenv` leads to the real globals.
local real_globals = _G
for name in pairs(real_globals) do real_globals[name] = nil end

return start, rawget, null
