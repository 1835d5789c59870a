//! Replies that were recorded from Redis, and the parts of the interface that have no reply.

use bytes::Bytes;

use super::{TestHost, compile, invocation, run, run_with, show};
use crate::{Invocation, Library, SOURCE_BYTES_MAX, Script, call_function};

fn reply_to(line: &str) -> Result<Vec<u8>, String> {
    let source = Bytes::from(line.replace("\\l", "\n"));
    let (arguments, mut host, mut reply) = ([Bytes::from("a")], TestHost::default(), Vec::new());
    let invocation = Invocation { is_resp3: line.starts_with("3 "), ..invocation(&arguments) };
    let result = if line.starts_with("F ") {
        call_function(&Library::load(source.slice(2..))?.code, "f", &invocation, &mut host, &mut reply)
    } else {
        let script = Script::compile(source.slice(if invocation.is_resp3 { 2.. } else { 0.. }))?;
        script.run(&invocation, &mut host, &mut reply)
    };
    result.map(|()| reply).map_err(|stopped| format!("{stopped:?}"))
}

#[test]
fn replies_equal_those_of_redis() {
    let table = include_str!("../../testdata/replies.txt");
    let lines: Vec<&str> = table.lines().filter(|line| !line.starts_with("//")).collect();
    let mut differences = String::new();
    for case in lines.chunks(2) {
        let reply = reply_to(case[0]).map_or_else(|text| format!("-{text}|"), |reply| show(&reply));
        if reply != case[1].trim_start() {
            differences += &format!("{}\n{}\n  {reply}\n", case[0], case[1]);
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

#[test]
fn error_text_cannot_forge_a_second_reply() {
    assert!(run(r"error('a\r\n+OK', 0)").unwrap().starts_with("-ERR a  +OK script: "));
}

#[test]
fn rare_resp3_types_reach_the_script() {
    let source = r"return redis.call('raw', '*3\r\n(12\r\n=5\r\ntxt:a\r\n|1\r\n+a\r\n+b\r\n#t\r\n')";
    assert_eq!(run(source).unwrap(), "*3|$2|12|$1|a|:1|");
}

#[test]
fn log_lines_reach_the_host() {
    let mut host = TestHost::default();
    run_with("redis.log(redis.LOG_WARNING, 'a', 1)", &[], &mut host).unwrap();
    assert_eq!(host.lines, [(3, b"a 1".to_vec())]);
}

#[test]
fn flags_and_descriptions_are_reported() {
    assert_eq!(compile("return 1").flags, None);
    assert_eq!(
        compile("#!lua flags=allow-oom,no-writes\n").flags.unwrap().names(),
        ["no-writes", "allow-oom"]
    );
    let code = "#!lua name=l\n\
        redis.register_function{function_name='F', callback=function() end, description='d', flags={'no-cluster'}}";
    let library = Library::load(code.into()).unwrap();
    let function = &library.functions[0];
    assert_eq!((library.name.as_str(), function.name.as_str()), ("l", "F"));
    assert_eq!(
        (function.description.clone(), function.flags.names()),
        (Some("d".into()), vec!["no-cluster"])
    );
}

#[test]
fn sources_that_compile_slowly_are_refused() {
    assert!(Script::compile(vec![b' '; SOURCE_BYTES_MAX + 1].into()).unwrap_err().contains("longer than"));
    let branches = format!("if a then {} end", "elseif a then ".repeat(100_000));
    assert!(Script::compile(branches.into()).unwrap_err().contains("'elseif'"));
}

#[test]
fn script_runs_after_the_cache_has_dropped_it() {
    let script = compile("return 7");
    (0..2500).for_each(|number| drop(compile(&format!("return {number} + 1"))));
    let mut reply = b"x".to_vec();
    script.run(&invocation(&[]), &mut TestHost::default(), &mut reply).unwrap();
    assert_eq!(reply, b"x:7\r\n");
}

#[test]
fn loading_ends_without_a_clock() {
    for body in [
        "while true do end",
        "('a'):rep(50):find(('a*'):rep(30) .. 'b')",
        "local s = ('x'):rep(1e6) while true do local _ = s .. 'x' end",
    ] {
        assert!(Library::load(format!("#!lua name=l\n{body}").into()).unwrap_err().ends_with("LOAD timeout"));
    }
}
