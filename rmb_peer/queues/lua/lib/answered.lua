-- Packed records of answered requests.
-- A pack has the number of its records (1 byte), for each a hash of its uid (6), the seconds by which it expires before
-- the pack (2) and the digest of a response's mark (16), which has left its set; then the compressed records.

local function hash_of(uid)
  local hex = redis.sha1hex(uid)
  return struct.pack(">I4I2", tonumber(hex:sub(1, 8), 16), tonumber(hex:sub(9, 12), 16))
end

-- Returns the position of a record with its pack's compressed records and its mark; false if it is not packed or has expired.
local function find_packed(uid)
  local key, now, hash = keys.ANSWERED_PREFIX .. uid:sub(1, 2), redis.call("TIME")[1], hash_of(uid)
  for _, pack in ipairs(redis.call("ZRANGE", key, now, "+inf", "BYSCORE")) do
    local at = pack:find(hash, 2, true)
    local position = at and (at - 2) / 24
    if at and position % 1 == 0 and position < pack:byte() then
      local expiry = redis.call("ZSCORE", key, pack) - struct.unpack(">I2", pack, at + 6)
      return expiry >= tonumber(now) and { position, pack:sub(2 + 24 * pack:byte()), pack:sub(at + 8, at + 23) }
    end
  end
  return false
end
