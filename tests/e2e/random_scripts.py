"""Random Lua scripts with results that depend only on their text and on the data.

A script notes the Lua type and the value of each result as text, and returns its notes with one more value.
So a comparison covers the conversions in both directions. Each step has its own line, because errors name lines.
"""

import random
import re
from collections.abc import Callable

from typed_commands import KINDS, command

# Lua does not define the order of `pairs`, so `show` sorts. `bag` also drops the order of an array.
HEAD = """local notes, last = {}, nil
local function show(v)
  if type(v) == 'number' then return v ~= v and 'nan' or string.format('%.17g', v) end
  if type(v) == 'string' then return '<' .. v .. '>' end
  if type(v) ~= 'table' then return type(v) == 'boolean' and tostring(v) or type(v) end
  local parts = {}
  for key, item in pairs(v) do
    -- Redis marks errors with this field for its own statistics.
    if key ~= 'ignore_error_stats_update' then parts[#parts + 1] = show(key) .. '=' .. show(item) end
  end
  table.sort(parts)
  return '{' .. table.concat(parts, ',') .. '}'
end
local function bag(v)
  if type(v) ~= 'table' or #v == 0 then return v end
  local parts = {}
  for at, item in ipairs(v) do parts[at] = show(bag(item)) end
  table.sort(parts)
  return parts
end
local function note(...)
  local parts = {}
  for at = 1, select('#', ...) do parts[at] = show((select(at, ...))) end
  notes[#notes + 1] = table.concat(parts, ' ')
end
"""

INTEGERS = "0 1 2 3 -1 -2 7 31 32 127 128 255 256 -32 -33 -128 -129 65535 65536 -32769"
NUMBERS = f"""{INTEGERS}
    0.5 -0.5 3.99 -3.99 0.1 1/3 1e-7 1e14 1e15 123456789012345678 2^31 2^31-1 -2^31 2^32 2^32+5 2^53 -2^53"""
EXTREMES = "1e100 -1e100 2^63 -2^63 2^64 1e-320 math.huge -math.huge"
TEXTS = [
    *["", "a", "abc", "Hello World", "10", "-3.5", "0x1F", " 7 ", "1e2", "key=value; k2=v2", "(a(b)c) [d]", "aaa.bbb"],
    *[
        "ERR text",
        "MY-CODE some text",
        "-CODE text",
        "two\r\nlines",
        "nul\0byte",
        'quote"\\/',
        "é€😀",
        "x" * 40,
        "\x7f\t",
    ],
]
# The parts of patterns, formats and documents. Some parts are wrong, and so are some of their sequences.
PATTERN = r"""a b l o . . %a %a %d %s %w %w %p %u %l %x %c %z %A %S %W [a-c] [^a-c] [%w_] []] [a-] %. %( %b() %b[] %f[%w] %f[%W]
    (%w+) (.) (.-) (a*) () %1 = ^ $ * * + + - ? ( ) [ % %b %f"""
REPLACEMENTS = [
    *["'x'", "''", "'%0%0'", "'<%1>'", "'%2'", "'%%'", "'%'", "'%a'", "7", "true", "string.upper"],
    *["{a = 'A', l = false, o = 1}", "{a = {}}", "function(s) return #tostring(s) end", "function() end"],
]
FORMATS = "%d %5d %-5d| %05d %+d %i %x %#X %o %c %s %10s %.2s %q %f %.3f %e %g %.14g %% %y %100d"
STRUCT = "b B h H i I l L T i1 i2 I3 i4 i8 I8 f d s c1 c3 Bc0 x < > = ! !2 !4 ? i40"
JSON = r"""1 -0 1.5e3 1E400 01 .5 nan Infinity null true false tru "a" "\u00e9" "\ud83d\ude00" "\ud83d" "\u0000" "\n\/" "\x"
    "a [] {} [1,2] [1,] [null,1] {"a":1,"a":2} {"a":{"b":[]}} {"a"} {1:2} [ ] { } , :"""
MSGPACK = """00 7f ff c0 c1 c2 c3 a161 a3 90 920102 92c001 80 81a16101 8101c0 ccff cd0100 ceffffffff cf0000000100000000 d080 d1ff00
    d2ffffff00 d3ffffffffffffff00 ca3fc00000 cb3ff8000000000000 d90161 da000161 dc000101 de0000 c40161 cd01"""

# In a template, a word in capitals stands for a random value of that kind.
TEMPLATES = {
    "replies": """redis.error_reply(TEXT); redis.status_reply(TEXT); redis.error_reply(VALUE); redis.status_reply(); redis.sha1hex(SCALAR)
        redis.pcall('ECHO', SCALAR); redis.pcall('ECHO', NUMBER); redis.pcall('ECHO', EXTREME); redis.pcall(); redis.pcall(VALUE)
        redis.setresp(INTEGER); error(LINE); error(LINE, 0); error({err = LINE}); error(redis.error_reply(LINE)); assert(false, LINE)
        tonumber(TEXT); tonumber(TEXT, 16); tostring(NUMBER); NUMBER .. ''; TEXT + NUMBER; SCALAR .. SCALAR; SCALAR < SCALAR
        unpack(LIST); unpack(LIST, INDEX, INDEX); table.concat(LIST, TEXT); table.remove(LIST, INDEX); table.maxn(LIST); #LIST
        select(INDEX, VALUE, VALUE); math.floor(NUMBER); math.fmod(NUMBER, INTEGER); math.max(NUMBER, SCALAR); (NUMBER) % INTEGER""",
    "cjson": """cjson.encode(VALUE); cjson.encode(VALUE); cjson.decode(cjson.encode(RECORD)); cjson.decode(cjson.encode(VALUE))
        cjson.decode(JSON); cjson.decode(JSON); cjson.decode('0x10'); cjson.encode(EXTREME); cjson.encode({cjson.null, [INTEGER] = nil}); cjson.encode({[POSITION] = 1})""",
    "cmsgpack": """cmsgpack.pack(VALUE); cmsgpack.pack(NUMBER, EXTREME); cmsgpack.unpack(cmsgpack.pack(RECORD, VALUE)); cmsgpack.pack()
        cmsgpack.unpack(MSGPACK); cmsgpack.unpack_one(MSGPACK, POSITION); cmsgpack.unpack_limit(MSGPACK, POSITION, POSITION)""",
    "struct": """struct.pack(STRUCT, INTEGER, NUMBER, INTEGER); struct.pack(STRUCT, TEXT, INTEGER, TEXT); struct.size(STRUCT)
        struct.unpack(STRUCT, TEXT); struct.unpack('b' .. STRUCT, TEXT, POSITION); struct.unpack('>dI2s', struct.pack('>dI2s', NUMBER, INTEGER, TEXT))""",
    "bit": """bit.tobit(NUMBER); bit.bnot(SCALAR); bit.bswap(NUMBER); bit.tohex(NUMBER); bit.tohex(NUMBER, INDEX); bit.band(NUMBER, NUMBER)
        bit.bor(NUMBER, NUMBER, SCALAR); bit.bxor(NUMBER, NUMBER); bit.lshift(NUMBER, INTEGER); bit.rshift(NUMBER, INTEGER)
        bit.arshift(NUMBER, INTEGER); bit.rol(NUMBER, INTEGER); bit.ror(NUMBER, INTEGER); bit.band()""",
    "string": """string.find(TEXT, PATTERN); string.find(TEXT, PATTERN, INDEX); string.find(TEXT, TEXT, INDEX, true); string.match(TEXT, PATTERN)
        string.match(SCALAR, PATTERN, INDEX); (TEXT):match(PATTERN); string.gsub(TEXT, PATTERN, REPLACEMENT)
        (function() local all = {} for a, b in string.gmatch(TEXT, PATTERN) do all[#all + 1] = {a, b} end return all end)()
        (TEXT):gsub(PATTERN, REPLACEMENT, INDEX); string.format(FORMAT, INTEGER, NUMBER); string.format(FORMAT, SCALAR, TEXT)
        string.rep(SCALAR, INDEX); string.sub(TEXT, INDEX, INDEX); string.byte(TEXT, INDEX, INDEX); string.char(INTEGER, INTEGER)
        string.upper(SCALAR); string.lower(TEXT); string.reverse(TEXT); string.len(VALUE)""",
}
# The order of these replies is not defined, or they are maps with several keys in RESP3.
UNORDERED = re.compile("S(MEMBERS|INTER|UNION|DIFF|POP)|[SHZ]RAND.*|H(KEYS|VALS|GETALL)|[SH]SCAN")
# These replies have times, inner structures, or the digits of scores.
VARYING = {"XINFO", "XPENDING", "ZSCAN"}


def quoted(text: str | bytes) -> str:
    data = text.encode() if isinstance(text, str) else text
    return "'" + "".join(chr(b) if 32 <= b < 127 and b not in b"'\\" else f"\\{b:03}" for b in data) + "'"


class Scripts:
    """A source of scripts for some kinds of keys. `is_comparable` selects their commands."""

    def __init__(self, seed: int, is_comparable: Callable[[list[str]], bool]) -> None:
        self.rng, self.is_comparable = random.Random(seed), is_comparable
        self.kinds = self.rng.choice([KINDS, KINDS, ["stream", "list"], ["zset", "set", "geo"], ["hash", "str"]])

    def sequence(self, parts: str, most: int) -> str:
        return "".join(self.rng.choices(parts.split(), k=self.rng.randint(1, most)))

    def scalar(self) -> str:
        return self.rng.choice([self.filled("NUMBER"), self.filled("TEXT")] * 3 + ["true", "false", "nil"])

    def list_of(self, item: Callable[[], str]) -> str:
        """A `nil` among the items is a hole."""
        return "{" + ", ".join(item() for _ in range(self.rng.randrange(5))) + "}"

    def value(self, depth: int = 2) -> str:
        """A value in which no table has two named fields, so that its encodings have one order."""
        rng = self.rng
        if depth == 0 or rng.random() < 0.4:
            return self.scalar()
        if rng.random() < 0.7:
            return self.list_of(lambda: self.value(depth - 1))
        return f"{{[{self.filled('TEXT')}] = {self.value(depth - 1)}}}"

    def reply(self, depth: int = 2) -> str:
        """A value for the client, with the tables that stand for the types of RESP."""
        if depth and self.rng.random() < 0.4:
            return self.list_of(lambda: self.reply(depth - 1))
        special = """VALUE; SCALAR; last; KEYS; ARGV; {ok = SCALAR}; {err = SCALAR}; {double = NUMBER}; {double = EXTREME}; {double = TEXT}
            {map = {[TEXT] = VALUE}}; {set = {[NUMBER] = true}}; {map = SCALAR}; {big_number = LINE}; {1, 2, ok = TEXT}; {[2] = 1}
            {verbatim_string = {format = 'txt', string = TEXT}}; {verbatim_string = {format = TEXT, string = SCALAR}}
            redis.error_reply(TEXT); redis.status_reply(TEXT); cjson.null; show"""
        return self.one_of(special)

    def filled(self, template: str) -> str:
        rng = self.rng
        makers: dict[str, Callable[[], str]] = {
            "INTEGER": lambda: rng.choice(INTEGERS.split()),
            "NUMBER": lambda: f"({rng.choice(NUMBERS.split())})",
            "EXTREME": lambda: rng.choice(EXTREMES.split()),
            "INDEX": lambda: str(rng.randint(-4, 6)),
            "POSITION": lambda: str(rng.choice([0, 1, 1, 2, 3, 12])),
            "TEXT": lambda: quoted(rng.choice(TEXTS)),
            # Redis breaks the protocol if a raised error has several lines.
            "LINE": lambda: quoted(rng.choice(TEXTS).replace("\r\n", " ")),
            "SCALAR": lambda: f"({self.scalar()})",
            "VALUE": self.value,
            "LIST": lambda: self.list_of(self.scalar),
            "RECORD": lambda: (
                f"{{a = {self.value()}, b = {self.value()}, [{rng.choice(INTEGERS.split())}] = {self.value()}}}"
            ),
            "PATTERN": lambda: quoted(self.sequence(PATTERN, 4)),
            "REPLACEMENT": lambda: rng.choice(REPLACEMENTS),
            "FORMAT": lambda: quoted(self.sequence(FORMATS, 2)),
            "STRUCT": lambda: quoted(self.sequence(STRUCT, 3)),
            "JSON": lambda: quoted(
                rng.choice(["%s", "[%s]", ' {"k": %s} ']) % self.sequence(JSON, rng.choice([1, 1, 3]))
            ),
            "MSGPACK": lambda: quoted(bytes.fromhex(self.sequence(MSGPACK, 3))),
        }
        return re.sub(rf"\b({'|'.join(makers)})\b", lambda word: makers[word[0]](), template)

    def one_of(self, templates: str) -> str:
        return self.filled(self.rng.choice(re.split(r";|\n", templates)).strip())

    def command(self) -> list[str]:
        while True:
            words = command(self.rng, self.kinds, wrong=0.1)
            # Redis chooses any of the places with one distance.
            is_tied = words[0].startswith("GEO") and "COUNT" in words
            if words[0] not in VARYING and not is_tied and (len(words) == 1 or self.is_comparable(words)):
                return words

    def call(self) -> str:
        """A step with a command. Some of its arguments are numbers of Lua."""
        rng, words = self.rng, self.command()
        is_number = lambda word: re.fullmatch(r"-?\d{1,16}(\.\d+)?", word) and rng.random() < 0.5
        arguments = ", ".join(word if is_number(word) else quoted(word) for word in words)
        forms = ["redis.pcall(%s)"] * 6 + ["select(2, pcall(redis.call, %s))", "redis.call(%s)"]
        call = rng.choice(forms) % arguments
        if UNORDERED.fullmatch(words[0]) or words[0].startswith("XREAD"):
            return f"note(bag({call}))"
        return f"last = {call} note(last)"

    def step(self) -> str:
        rng, chance = self.rng, self.rng.random()
        if chance < 0.45:
            return self.call()
        if chance < 0.55:
            return f"redis.setresp({rng.choice('233')})"
        expression = self.one_of(TEMPLATES[rng.choice([*TEMPLATES, "string", "replies"])])
        # An error of the last form ends the script.
        forms = ["note(pcall(function() note(%s) end))"] * 6 + ["note(pcall(function() return %s end))", "note(%s)"]
        return rng.choice(forms) % expression

    def script(self) -> str:
        steps = [self.step() for _ in range(self.rng.randint(1, 10))]
        end = self.rng.choice(["return {notes, %s}"] * 4 + ["return %s"]) % self.reply()
        return HEAD + "\n".join([*steps, end])
