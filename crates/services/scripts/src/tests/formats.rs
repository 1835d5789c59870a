//! Seeded random tests of the parsers.

use bytes::Bytes;
use fastrand::Rng;

use super::{TestHost, run_with, show};

/// Lua code for random values, their comparison, and damage to a string.
const TOOLS: &str = "
    math.randomseed(ARGV[1])
    local random = math.random
    local function text() local s = '' for i = 1, random(0, 40) do s = s .. string.char(random(0, 255)) end return s end
    local function value(depth)
      local kind, t = random(depth > 3 and 4 or 6), {}
      if kind == 1 then return text() elseif kind == 2 then return random(2) == 1
      elseif kind == 3 then return random(-99, 99) * 2 ^ random(0, 36) elseif kind == 4 then return random(-1e6, 1e6) / 100 end
      for i = 1, random(0, depth == 0 and 20 or 3) do t[kind == 5 and i or text()] = value(depth + 1) end
      return t
    end
    local function same(a, b)
      if type(a) ~= 'table' or type(b) ~= 'table' then return a == b end
      for k in pairs(a) do if not same(a[k], b[k]) then return false end end
      for k in pairs(b) do if a[k] == nil then return false end end
      return true
    end
    local function damage(s)
      local at = random(#s + 1)
      return s:sub(1, at - 1) .. string.char(random(0, 255)) .. s:sub(at + random(0, 2), random(2) == 1 and -1 or at + 9)
    end";

fn check(body: &str) {
    for seed in 0..10 {
        let source = format!("{TOOLS} for round = 1, 100 do {body} end return 1");
        let reply = run_with(&source, &[seed.to_string().into()], &mut TestHost::default());
        assert_eq!(reply.unwrap(), ":1|", "seed {seed}");
    }
}

#[test]
fn json_round_trips_and_survives_damage() {
    check(
        "local v = value(0) local s = cjson.encode(v) assert(same(v, cjson.decode(s)), s)
         for i = 1, 5 do pcall(cjson.decode, damage(s)) end",
    );
}

#[test]
fn msgpack_round_trips_and_survives_damage() {
    check(
        "local v = value(0) local s = cmsgpack.pack(v) assert(same(v, cmsgpack.unpack(s)))
         for i = 1, 5 do pcall(cmsgpack.unpack, damage(s)) pcall(cmsgpack.unpack_limit, text(), i, random(0, 9)) end",
    );
}

#[test]
fn struct_round_trips_and_survives_damage() {
    check(
        "local format, values = ({'<', '>', '!<', '>!4'})[random(4)], {}
         for i = 1, random(8) do
           local letter = ({'b', 'h', 'i3', 'i', 'l', 'f', 'd', 'B', 'H', 'I7', 'xL'})[random(11)]
           format, values[i] = format .. letter, random(letter:find('%u') and 0 or -128, 127)
         end
         local s = struct.pack(format, unpack(values))
         assert(#s == struct.size(format))
         values[#values + 1] = #s + 1
         assert(same(values, {struct.unpack(format, s)}), format)
         pcall(struct.unpack, damage(format) .. 'c0s', damage(s), random(-2, 4))
         pcall(struct.pack, damage(format), unpack(values))",
    );
}

#[test]
fn damaged_replies_are_errors() {
    check(
        r"pcall(redis.call, 'raw', damage('*4\r\n$1\r\na\r\n%1\r\n:1\r\n,1.5\r\n=5\r\ntxt:a\r\n~1\r\n#t\r\n'))",
    );
}

#[test]
fn patterns_match_as_in_the_engine() {
    let source = r"
        local s, p, r, n = ARGV[1], ARGV[2], ARGV[3], ARGV[4]
        local out = {}
        local function note(...) for i = 1, select('#', ...) do out[#out + 1] = tostring((select(i, ...))) end end
        note(pcall(string.find, s, p, n)) note(pcall(string.find, s, p, n, true)) note(pcall(string.match, s, p))
        note(pcall(string.gsub, s, p, r)) note(pcall(string.gsub, s, p, {a = 'A', b = false, 7}, n))
        note(pcall(string.gsub, s, p, function(a, b) return b end))
        local step = string.gmatch(s, p)
        local function goes_on(is_ok, ...) note(is_ok, ...) return is_ok end
        for i = 1, 4 do if not goes_on(pcall(step)) then break end end
        return (table.concat(out, ' '):gsub('user_script:%d+: ', ''))";
    let items: Vec<&str> =
        "a b a b . %a %d %S %z %p ( ) () (.) (a*) [ ] [ab] [^a] [a-c] [%d-] []] ^ $ * + - ? % %1 %2 %0 \
        %b() %b %f[a] %f[%z] %f \0"
            .split(' ')
            .collect();
    let (mut rng, engine) = (Rng::with_seed(1), mlua::Lua::new());
    let oracle = engine.load(source).into_function().unwrap();
    for _ in 0..10_000 {
        let mut pick =
            |from: &[&str], most| (0..rng.usize(..=most)).map(|_| from[rng.usize(..from.len())]).collect();
        let arguments: [String; 4] = [
            pick(&["a", "a", "b", "1", " ", "(", ")", "]", "-", "\0"], 8),
            pick(&items, 5),
            pick(&["x", "%0", "%1", "%2", "%%", "%"], 2),
            rng.i32(-3..6).to_string(),
        ];
        engine.globals().set("ARGV", arguments.clone()).unwrap();
        let expected: String = oracle.call(()).unwrap();
        let reply = run_with(source, &arguments.clone().map(Bytes::from), &mut TestHost::default()).unwrap();
        assert_eq!(reply, show(format!("${}\r\n{expected}\r\n", expected.len()).as_bytes()), "{arguments:?}");
    }
}
