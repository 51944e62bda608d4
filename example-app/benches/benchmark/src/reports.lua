-- The requests to the metering service. `Script::lua` defines the variables.
local random = math.random

function request()
  local headers, tenant = { authorization = "Bearer t" .. random(customers) }, random(first, last)
  if events == 0 then
    local kind = is_indexed and "&kind=kind-" .. random(0, 1) or ""
    return wrk.format("GET", "/usage?tenant=tenant-" .. tenant .. kind, headers)
  end
  headers["content-type"], headers["idempotency-key"] = "application/json", uuid()
  local all = {}
  for number = 1, events do
    local kind = is_indexed and '"kind-' .. random(0, 1) .. '"' or "null"
    local words = has_words and (" w%d w%d w%d w%d w%d"):format(random(50), random(500), random(5e3), random(5e4), random(5e5))
    local event = '{"subject":"subject-%09d%s","quantity":%d,"kind":%s}'
    all[number] = event:format(random(1e9), words or "", random(1000), kind)
  end
  local body = '{"tenant":"tenant-%d","retention":%d,"queue":%s,"reminds":%s,"events":[%s]}'
  return wrk.format("POST", "/usage", headers, body:format(tenant, retention, queue, reminds, table.concat(all, ",")))
end
