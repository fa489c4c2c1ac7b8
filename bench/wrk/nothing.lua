-- The request of seat.lua, to a route that stores nothing.
wrk.method = "POST"
wrk.path = "/nothing/1?user=ann"
