-- POST /seats/N, for 4,096 seats.
local count = 0
function request()
  count = (count + 1) % 4096
  return wrk.format("POST", "/seats/" .. count .. "?user=ann")
end
