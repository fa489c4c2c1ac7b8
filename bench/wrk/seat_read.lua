-- GET /seats/N, for 256 of the seats that seat_assign.lua has taken.
local count = 0
function request()
  count = count % 256 + 1
  return wrk.format("GET", "/seats/" .. count)
end
