//! The library `bit`: operations on integers of 32 bits.

use mlua::Value;

use crate::native::{Call, Module, Results};
use crate::run::Outcome;

type Operation = fn(i32, i32) -> i32;

pub(crate) fn install(module: &Module<'_>) -> mlua::Result<()> {
    module.define("tobit", |call| result(bits(call, 1)?))?;
    module.define("bnot", |call| result(!bits(call, 1)?))?;
    module.define("bswap", |call| result(bits(call, 1)?.swap_bytes()))?;
    let folds: [(&str, Operation); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operation) in folds {
        module.define(name, move |call| {
            let fold = |sum, position| bits(call, position).map(|next| operation(sum, next));
            result((2..=call.values.len()).try_fold(bits(call, 1)?, fold)?)
        })?;
    }
    let shifts: [(&str, Operation); 5] = [
        ("lshift", |a, n| a << n),
        ("rshift", |a, n| (a as u32 >> n) as i32),
        ("arshift", |a, n| a >> n),
        ("rol", |a, n| a.rotate_left(n as u32)),
        ("ror", |a, n| a.rotate_right(n as u32)),
    ];
    for (name, operation) in shifts {
        module.define(name, move |call| result(operation(bits(call, 1)?, bits(call, 2)? & 31)))?;
    }
    module.define("tohex", |call| {
        let (value, width) = (bits(call, 1)?, if call.values.len() < 2 { 8 } else { bits(call, 2)? });
        let digits = if width < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
        let start = 8_usize.saturating_sub(width.unsigned_abs() as usize);
        Ok(vec![call.text(digits.as_bytes().get(start..).unwrap_or_default())?])
    })
}

/// After adding 2^52 + 2^51, the low bits of the mantissa are the rounded number modulo 2^32.
fn bits(call: &Call<'_>, position: usize) -> Outcome<i32> {
    Ok((call.number(position)? + 6_755_399_441_055_744.0).to_bits() as i32)
}

fn result(bits: i32) -> Results {
    Ok(vec![Value::Number(bits.into())])
}
