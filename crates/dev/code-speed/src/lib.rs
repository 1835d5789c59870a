//! The speed of the erasure code alone, with the vector instructions of this processor and without any.
//!
//! The encoder is generic, so its speed depends on the crate that names the engine. This one is optimized in every profile.

use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::Result;
use reed_solomon_simd::engine::{DefaultEngine, Engine, NoSimd};
use reed_solomon_simd::rate::{DefaultRateEncoder, RateEncoder};

const PIECE_BYTES: usize = 64 * 1024;
const TURN: Duration = Duration::from_secs(1);
const TURNS: usize = 10;

/// A sentence with both speeds.
///
/// # Errors
/// The library refuses the code.
pub fn compare() -> Result<String> {
    let (mut vector, mut scalar) = (Vec::new(), Vec::new());
    for _ in 0..TURNS {
        vector.push(megabytes_per_second(DefaultEngine::new())?);
        scalar.push(megabytes_per_second(NoSimd::new())?);
    }
    let [vector, scalar] = [vector, scalar].map(|turns| turns.iter().sum::<f64>() / TURNS as f64);
    Ok(format!(
        "\nOne processor encodes stripes of 4+2 at {vector:.0} MB/s with vector instructions, and at {scalar:.0} MB/s without.\n"
    ))
}

fn megabytes_per_second(engine: impl Engine) -> Result<f64> {
    let (mut encoder, mut stripe) =
        (DefaultRateEncoder::new(4, 2, PIECE_BYTES, engine, None)?, vec![0; 4 * PIECE_BYTES]);
    fastrand::fill(&mut stripe);
    let (began, mut bytes) = (Instant::now(), 0);
    while began.elapsed() < TURN {
        stripe.chunks(PIECE_BYTES).try_for_each(|piece| encoder.add_original_shard(piece))?;
        black_box(encoder.encode()?.recovery(0));
        bytes += stripe.len();
    }
    Ok(bytes as f64 / 1e6 / began.elapsed().as_secs_f64())
}
