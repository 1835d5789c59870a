//! `math.random` with the generator `lrand48` of POSIX, so that `math.randomseed` gives the numbers of Redis.

use mlua::Value;

use crate::native::{Call, Module, Results};
use crate::run::{Fault, Run};

pub(crate) fn install(module: &Module<'_>) -> mlua::Result<()> {
    module.define("random", random)?;
    module.define("randomseed", |call| {
        call.run.random.set(u64::from(call.integer(1)? as u32) << 16 | 0x330E);
        Ok(vec![])
    })
}

/// The seed is mixed, because neighbouring states of this generator give similar first numbers.
pub(crate) fn seed(run: &Run, seed: u64) {
    run.random.set((seed ^ seed >> 32).wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 16);
}

fn random(call: &Call<'_>) -> Results {
    let state = call.run.random.get().wrapping_mul(0x5_DEEC_E66D).wrapping_add(11) & ((1 << 48) - 1);
    call.run.random.set(state);
    let fraction = ((state >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX);
    let bound = |position| call.integer(position).map(|bound| f64::from(bound as i32));
    let (low, high) = match call.values.len() {
        0 => return Ok(vec![Value::Number(fraction)]),
        1 => (1.0, bound(1)?),
        2 => (bound(1)?, bound(2)?),
        _ => return Err("wrong number of arguments".into()),
    };
    if low > high {
        return Err(Fault::Argument(call.values.len(), "interval is empty".into()));
    }
    Ok(vec![Value::Number((fraction * (high - low + 1.0)).floor() + low)])
}
