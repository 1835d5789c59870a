//! Scripts that try to outlast their run, or to escape the limits on time, memory and stack.

use bytes::Bytes;

use super::{TestHost, invocation, run, run_with};
use crate::{Library, Stopped, call_function};

const SHARED: &str = "local t = {('x'):rep(1e5)} for i = 1, 12 do t = {t, t, t, t} end";
/// A table with 32 elements and a length above 2^29.
const SPARSE: &str = "local s = 'return {1, 2, 3, 4, [5] = 1' \
    for i = 1, 27 do s = s .. ', [' .. 5 * 2^i .. '] = 1' end \
    local t = loadstring(s .. '}')() assert(#t > 2^29)";

#[test]
fn host_ends_every_long_script() {
    let sources = [
        "while true do end",
        "local function f() return f() end f()",
        "while true do pcall(function() while true do end end) end",
        "local function f() while true do end end while true do xpcall(f, f) end",
        "xpcall(error, function() while true do end end)",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "pcall(coroutine.wrap(function() while true do end end))",
        "local c, r = coroutine.create, coroutine.resume local function f() r(c(f)) r(c(f)) end f()",
        "local function f() pcall(f) pcall(f) end f()",
        "load(math.random)",
        "load(function() while true do end end)",
        "pcall(string.find, ('a'):rep(50), ('a*'):rep(30) .. 'b')",
        "string.match(('a'):rep(50), ('.-'):rep(30) .. 'b')",
        "for _ in string.gmatch(('('):rep(1e5), '%b()') do end",
        "string.gsub(('a'):rep(40), ('a?'):rep(40) .. ('a'):rep(41), '')",
        "pcall(string.gsub, 'a', 'a', function() while true do end end)",
        "while true do string.rep('', 2^31 - 1) end",
        "table.insert({}, -2^31, 1)",
        "while true do collectgarbage() end",
        "while true do pcall(cjson.decode, '[') end",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2^40] = 1})",
        "local s = ('x'):rep(1e7) while true do local _ = s .. 'x' end",
        &format!("{SPARSE} table.remove(t, 1)"),
        &format!("{SPARSE} table.insert(t, 1, 1)"),
        &format!("{SPARSE} table.sort(t, rawequal)"),
        &format!("{SPARSE} table.foreachi(t, redis.debug)"),
    ];
    for source in sources {
        let mut host = TestHost { ticks_max: Some(50), ..TestHost::default() };
        let result = run_with(&format!("do {source} end redis.call('ping')"), &[], &mut host);
        assert!(matches!(result, Err(Stopped::Interrupted)), "{source}: {result:?}");
        assert_eq!((host.ticks, host.calls), (51, 0), "{source}");
    }
}

#[test]
fn stop_in_a_command_cannot_be_caught() {
    for source in [
        "redis.pcall('stop')",
        "pcall(redis.call, 'stop')",
        "xpcall(function() redis.call('stop') end, type)",
    ] {
        let mut host = TestHost::default();
        assert_eq!(
            run_with(&format!("{source} redis.call('ping')"), &[], &mut host),
            Err(Stopped::Interrupted)
        );
        assert_eq!(host.calls, 1);
    }
}

#[test]
fn state_outlasts_a_stop_by_the_host() {
    // The hook can strike at any instruction after the stop.
    for delay in 0..100 {
        let source = format!("for i = 1, {delay} do end pcall(redis.call, 'stop') while true do end");
        assert_eq!(run(&source), Err(Stopped::Interrupted));
        assert!(crate::engine::has_idle_state());
        assert_eq!(run("return redis.call('ping')").unwrap(), "+PONG|");
    }
}

#[test]
fn run_stays_within_the_grant_of_its_host() {
    let within =
        |source, budget| run_with(source, &[], &mut TestHost { budget: Some(budget), ..TestHost::default() });
    assert_eq!(within("return redis.call('ping')", 0).unwrap(), "+PONG|");
    let growing = [
        "local t = {} for i = 1, 2e4 do t[i] = {i} end",
        "local s = ('x'):rep(2e6)",
        "local t, s = {}, ('x'):rep(1e3) for i = 1, 1e3 do t[i] = s end return t",
    ];
    for source in growing {
        assert!(within(source, 16 << 20).is_ok(), "{source}");
        assert!(within(source, 256 << 10).is_err(), "{source}");
    }
    let sudden = format!("local s = ('x'):rep(1e5) pcall(function() return s{} end)", " .. s".repeat(50));
    assert_eq!(within(&sudden, 16 << 20), Err(Stopped::Memory));
}

#[test]
fn memory_limit_cannot_be_caught() {
    let doubling = "function() local s = 'x' while true do s = s .. s end end";
    let sources = [
        &format!("({doubling})()"),
        &format!("pcall({doubling})"),
        &format!("xpcall({doubling}, type)"),
        &format!("coroutine.resume(coroutine.create({doubling}))"),
        &format!("pcall(string.gsub, 'a', 'a', {doubling})"),
        &format!("{SHARED} pcall(cjson.encode, t)"),
        &format!("{SHARED} pcall(cmsgpack.pack, t)"),
        "pcall(string.rep, 'xx', 2^31 - 1)",
        "pcall(string.gsub, ('x'):rep(1e5), '.', function() return ('y'):rep(1e5) end)",
        "local s, t = ('x'):rep(1e6), {} for i = 1, 200 do t[i] = s end redis.pcall('exists', unpack(t))",
        "local s, t = ('x'):rep(1e6), {} for i = 1, 200 do t[i] = s end pcall(table.concat, t)",
        "local s, t = ('x'):rep(12e7), nil while true do t = {t, cjson.decode('[[], {}]')} end",
        // Only the decoder allocates in these loops.
        "local s, t = ('x'):rep(12e7), nil while true do local u = cjson.decode('[1]') u[1] = t t = u end",
        "local s, t = ('x'):rep(12e7), nil while true do local u = cmsgpack.unpack('\\145\\1') u[1] = t t = u end",
    ];
    for source in sources {
        let mut host = TestHost::default();
        let result = run_with(&format!("do {source} end redis.call('ping')"), &[], &mut host);
        assert_eq!((result, host.calls), (Err(Stopped::Memory), 0), "{source}");
    }
    assert_eq!(run("return #('x'):rep(5e7)").unwrap(), ":50000000|");
}

#[test]
fn invalid_key_in_a_decoded_map_is_an_error_of_the_script() {
    for key in ["\\192", "\\202\\127\\192\\0\\0"] {
        let source =
            format!("return {{pcall(cmsgpack.unpack, '\\129{key}\\1') or 7, cmsgpack.unpack('\\8')}}");
        assert_eq!(run(&source).unwrap(), "*2|:7|:8|");
    }
}

#[test]
fn large_reply_is_a_stop() {
    assert_eq!(run(&format!("{SHARED} return t")), Err(Stopped::LargeReply));
    assert_eq!(run("local t = {} t[1], t[2] = t, t return t"), Err(Stopped::LargeReply));
}

#[test]
fn changes_do_not_outlast_a_run() {
    let attempts = "
        local function attack(t)
          pcall(function() t.x = 1 end) pcall(rawset, t, 'x', 1) pcall(setmetatable, t, {__index = {x = 1}})
          pcall(table.insert, t, 1) pcall(table.insert, t, 1, 1) pcall(table.sort, t) pcall(table.remove, t)
        end
        local seen = {[KEYS] = true, [ARGV] = true}
        local function visit(t, action)
          if type(t) ~= 'table' or seen[t] then return end
          seen[t] = true
          action(t)
          visit(getmetatable(t), action) visit(select(2, pairs(t)), action) visit(rawget(t, '__index'), action)
          for _, value in pairs(t) do visit(value, action) end
        end
        local function check(t) assert(not (rawget(t, 'x') or t ~= _G and t.x or #t > 0)) end";
    run(&format!("{attempts} visit(_G, attack) visit(getmetatable(''), attack)")).unwrap();
    assert_eq!(run(&format!("{attempts} visit(_G, check) visit(getmetatable(''), check)")).unwrap(), "$-1|");
    run("cjson.encode_number_precision(1) redis.setresp(3) KEYS[2] = 1 collectgarbage('stop')").unwrap();
    assert_eq!(run("return {cjson.encode(1.25), false, #KEYS}").unwrap(), "*3|$4|1.25|$-1|:1|");
    let random = run("return math.random(1e9)");
    run("math.randomseed(5)").unwrap();
    assert_eq!(run("return math.random(1e9)"), random);
}

#[test]
fn library_state_does_not_outlast_a_call() {
    let code = "#!lua name=l\nlocal n = 0 redis.register_function('f', function() n = n + 1 return n end)";
    let (code, mut reply) = (Library::load(Bytes::from(code)).unwrap().code, Vec::new());
    for name in ["f", "F", "g"] {
        call_function(&code, name, &invocation(&[]), &mut TestHost::default(), &mut reply).unwrap();
    }
    assert_eq!(reply, b":1\r\n:1\r\n-ERR Function not found\r\n");
}

#[test]
fn dangerous_globals_are_absent() {
    for name in ["newproxy", "getfenv", "setfenv", "dofile", "loadfile", "require", "io", "debug", "print"] {
        assert!(run(&format!("return {name}")).unwrap().contains("nonexistent global"), "{name}");
        assert!(
            run(&format!("return loadstring('return {name}')()")).unwrap().contains("nonexistent global")
        );
    }
}

#[test]
fn bytecode_is_refused() {
    let source = "local code = string.dump(function() end) local pieces = {code}
        return {loadstring(code) == nil, load(function() return table.remove(pieces) end) == nil}";
    assert_eq!(run(source).unwrap(), "*2|:1|:1|");
    assert!(crate::Script::compile(Bytes::from("\x1bLuaQ")).is_err());
}

#[test]
fn collection_in_a_reader_keeps_the_chunk_name() {
    let source = "local n = 0
        return load(function() collectgarbage() n = n + 1 return ({'error', '(\"a\")'})[n] end, '=name')()";
    assert!(run(source).unwrap().starts_with("-ERR name:1: a"));
}

/// The engine has the fix of CVE-2014-5461.
#[test]
fn vararg_function_with_many_parameters_is_safe() {
    let names: String = (0..190).map(|number| format!("p{number}, ")).collect();
    let source = format!(
        "local function f({names}...) return ... end for i = 1, 200 do coroutine.wrap(f)() end return 1"
    );
    assert_eq!(run(&source).unwrap(), ":1|");
}

#[test]
fn recursion_fits_a_small_stack() {
    let leaves = [
        "cjson.decode(('['):rep(1e4))",
        "cjson.decode_max_depth(1e6) cjson.decode(('{\"a\":'):rep(1e4))",
        "cjson.encode_max_depth(1e6) local t = {} t.a = t cjson.encode(t)",
        "cmsgpack.unpack(('\\145'):rep(1e4))",
        "string.find(('a'):rep(1e4), ('a?'):rep(1e4))",
        "redis.call('raw', ('*1\\r\\n'):rep(1e4))",
        "assert(loadstring(('('):rep(1e4)))",
        "f(-1)",
    ];
    let steps = [
        "string.gsub('a', 'a', function() f(n - 1) end)",
        "string.gsub('a', 'a', setmetatable({}, {__index = function() f(n - 1) end}))",
        "assert(pcall(f, n - 1))",
        "coroutine.wrap(f)(n - 1)",
        "table.sort({1, 2}, function() f(n - 1) end)",
        "tostring(setmetatable({}, {__tostring = function() f(n - 1) end}))",
    ];
    let test = move || {
        for (leaf, step) in leaves.iter().flat_map(|leaf| steps.map(|step| (leaf, step))) {
            for depth in [60, 95, 190] {
                let source =
                    format!("local function f(n) if n == 0 then {leaf} else {step} end end f({depth})");
                assert!(run(&source).is_ok_and(|reply| reply.starts_with('-')), "{source}");
            }
        }
        for table in ["t[1] = t", "t.map = {a = t}", "t.set = {[t] = 1}"] {
            assert!(
                run(&format!("local t = {{}} {table} return t"))
                    .unwrap()
                    .ends_with("reached lua stack limit|")
            );
        }
    };
    // The caller needs some of the two mebibytes of its thread.
    std::thread::Builder::new().stack_size(3 << 19).spawn(test).unwrap().join().unwrap();
}

#[test]
fn long_argument_lists_never_panic() {
    for count in [7900, 7990, 7996] {
        for callee in ["redis.call", "cmsgpack.pack", "cjson.encode", "error", "redis.log"] {
            let source = format!(
                "local t = {{}} for i = 1, {count} do t[i] = 'k' .. i end
                 local function f(...) return {callee}({} ...) end f(unpack(t))",
                "'a', ".repeat(count % 50)
            );
            assert!(run(&source).is_ok(), "{source}");
        }
    }
}

#[test]
fn os_has_only_its_clock() {
    let source =
        "local names = {type(os.clock())} for name in pairs(os) do names[#names + 1] = name end return names";
    assert_eq!(run(source).as_deref(), Ok("*2|$6|number|$5|clock|"));
}
