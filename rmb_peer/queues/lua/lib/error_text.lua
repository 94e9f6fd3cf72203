-- The text of a worker's error, as it is stored.

-- Workers could not parse a request with a cut or invalid character.
local function valid_utf8(text)
  local forms = { "[\194-\223].", "\224[\160-\191].", "[\225-\236\238\239]..", "\237[\128-\159].",
    "\240[\144-\191]..", "[\241-\243]...", "\244[\128-\143].." }
  return (text:gsub("[\128-\255][\128-\191]*", function(character)
    for _, form in ipairs(forms) do
      if character:find("^" .. form .. "$") then return character end
    end
    return "?"
  end))
end

-- Keeps most of the end, where a traceback names its error. `runtime/display/error_text.py` does the same.
local function abridged(text, bytes_max)
  if #text <= bytes_max then return valid_utf8(text) end
  return valid_utf8(text:sub(1, bytes_max / 4 - 3)) .. "…" .. valid_utf8(text:sub(-bytes_max * 3 / 4))
end
