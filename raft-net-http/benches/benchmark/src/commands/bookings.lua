-- The requests of `bookings`. The command defines `customers`, `reads` in percent, and `seed`.
local random = math.random
math.randomseed(seed)

local function uuid()
  return ("%08x-%04x-4%03x-%04x-%06x%06x"):format(
    random(0, 0xffffffff), random(0, 0xffff), random(0, 0xfff), random(0x8000, 0xbfff),
    random(0, 0xffffff), random(0, 0xffffff))
end

function request()
  local headers = { authorization = "Bearer t" .. random(customers) }
  if random(100) <= reads then return wrk.format("GET", "/me/bookings", headers) end
  headers["content-type"], headers["idempotency-key"] = "application/json", uuid()
  -- There are so many times that an overlap, which counts as a failure, is very unlikely.
  local from = random(1e12)
  local body = '{"room":"r%d","from":%.0f,"to":%.0f,"hold_seconds":3600}'
  return wrk.format("POST", "/bookings", headers, body:format(random(10000), from, from + 1))
end
