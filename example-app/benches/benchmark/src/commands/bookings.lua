-- The requests of `bookings`. The command defines `customers`, `reads` in percent, and `hold_seconds`.
local random = math.random

function request()
  local headers = { authorization = "Bearer t" .. random(customers) }
  if random(100) <= reads then return wrk.format("GET", "/me/bookings", headers) end
  headers["content-type"], headers["idempotency-key"] = "application/json", uuid()
  -- There are so many times that an overlap, which counts as a failure, is very unlikely.
  local from = random(1e12)
  local body = '{"room":"r%d","from":%.0f,"to":%.0f,"hold_seconds":%d}'
  return wrk.format("POST", "/bookings", headers, body:format(random(10000), from, from + 1, hold_seconds))
end
