-- Part of the append script: finds connected sessions, and notifies their process about appends by another process.
-- ARGV[12] is the appending process. ARGV[17] lists the other live processes, each after a space and followed by `+` if
--   the appending process notifies it over a link, else by `.`.
-- elsewhere: whether the session is connected to another live process
-- tell: call after each append; returns the suffix for its result: `-<registration>-<foreign>` if the session is
--   connected to the appending process, the same and `-<linked: 1 or 0>-<process>` if to another live one, else ""
-- publish: stores the counts and publishes the notifications; call last
local places, told = {}, {}
local function place_of(key, field, owner)
  local place = places[owner]
  if place then return place end
  local at = redis.pcall('HGET', key, field)
  local there, registration, foreign
  if type(at) == 'string' then there, registration, foreign = string.match(at, '^(.*):(%d+):(%d+)$') end
  if not there or there == ARGV[12] then
    place = {suffix = there and '-' .. registration .. '-' .. foreign or ''}
  else
    local linked = string.find(ARGV[17], ' ' .. there .. '+', 1, true)
    local live = linked or string.find(ARGV[17], ' ' .. there .. '.', 1, true)
    place = {key = key, field = field, there = there, registration = registration, foreign = foreign,
             linked = linked, live = live}
  end
  places[owner] = place
  return place
end
local function elsewhere(key, field, owner)
  return ARGV[17] ~= '' and place_of(key, field, owner).live
end
local function tell(key, field, owner)
  local place = place_of(key, field, owner)
  if place.suffix then return place.suffix end
  place.foreign, told[owner] = string.format('%d', tonumber(place.foreign) + 1), place
  if not place.live then return '' end
  return '-' .. place.registration .. '-' .. place.foreign .. (place.linked and '-1-' or '-0-') .. place.there
end
local function publish()
  for owner, place in pairs(told) do
    redis.pcall('HSET', place.key, place.field, place.there .. ':' .. place.registration .. ':' .. place.foreign)
    if not place.linked then
      local news = 'more ' .. place.registration .. ' ' .. place.foreign .. ' ' .. owner
      redis.pcall('PUBLISH', 'relay.process.' .. place.there, news)
    end
  end
end
