//! The decoders and patterns of scripts take any bytes. They give a reply or a stop, and the next script still runs.
#![no_main]

mod seeds;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use slipring_scripts::{Host, Interrupted, Invocation, Script};

const CODE: &str = "
    local data, half = ARGV[1], ARGV[1]:sub(1, #ARGV[1] / 2)
    pcall(function() return cjson.encode(cjson.decode(data)) end)
    pcall(function() return cmsgpack.pack(cmsgpack.unpack(data)) end)
    pcall(struct.unpack, half, data)
    pcall(string.gsub, data, half, '%0')
    return 1";
const EXAMPLES: [&[u8]; 4] = [
    br#"{"a":[1.5e3,null,"\u00e9"]}"#,
    b"\x82\xa1a\x92\x01\xc3\xa1b\xcd\x01\x00",
    b">I2sc0b!4d0123456789",
    b"(%a+)%b()[^x]-ab(c)de(fg)hij",
];
const TICKS_MAX: u32 = 100;

struct Ticks(u32);

impl Host for Ticks {
    fn call(&mut self, _: &[Bytes], _: bool, _: &mut Vec<u8>) -> Result<(), Interrupted> {
        unreachable!("the script has no command")
    }

    fn may_run(&mut self, _: &[Bytes]) -> Result<bool, &'static str> {
        Ok(false)
    }

    fn tick(&mut self) -> Result<(), Interrupted> {
        self.0 += 1;
        if self.0 < TICKS_MAX { Ok(()) } else { Err(Interrupted) }
    }

    fn log(&mut self, _: u8, _: &[u8]) {}
}

fuzz_target!(init: seeds::plant(EXAMPLES), |bytes: &[u8]| {
    let (script, mut reply) = (Script::compile(CODE.into()).expect("it compiles"), Vec::new());
    let arguments = &[Bytes::copy_from_slice(bytes)];
    let invocation = Invocation { keys: &[], arguments, is_resp3: false, seed: 0, reply_bytes_max: 1024 };
    if script.run(&invocation, &mut Ticks(0), &mut reply).is_ok() {
        assert_eq!(reply, b":1\r\n");
    }
});
