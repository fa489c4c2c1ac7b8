-- PUT /seats/N, for 4,096 seats: the state does not grow.
local count = 0
function request()
  count = (count + 1) % 4096
  return wrk.format("PUT", "/seats/" .. count .. "?user=ann")
end
