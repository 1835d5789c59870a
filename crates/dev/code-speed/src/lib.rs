//! The speed of the erasure code alone, with the vector instructions of this processor and without any.
//!
//! The encoder is generic, so its speed depends on the crate that names the engine. This one is optimized in every profile.

use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::Result;
use reed_solomon_simd::engine::{DefaultEngine, Engine, NoSimd};
use reed_solomon_simd::rate::{DefaultRateEncoder, RateEncoder};

const PIECE_BYTES: usize = 64 * 1024;

/// The MB a second that one CPU encodes with vector instructions.
///
/// # Errors
/// The library rejects the code.
pub fn vector(time: Duration) -> Result<f64> {
    megabytes_per_second(DefaultEngine::new(), time)
}

/// The MB a second that one CPU encodes without vector instructions.
///
/// # Errors
/// The library rejects the code.
pub fn scalar(time: Duration) -> Result<f64> {
    megabytes_per_second(NoSimd::new(), time)
}

fn megabytes_per_second(engine: impl Engine, time: Duration) -> Result<f64> {
    let (mut encoder, mut stripe) =
        (DefaultRateEncoder::new(4, 2, PIECE_BYTES, engine, None)?, vec![0; 4 * PIECE_BYTES]);
    fastrand::fill(&mut stripe);
    let (began, mut bytes) = (Instant::now(), 0);
    while began.elapsed() < time {
        stripe.chunks(PIECE_BYTES).try_for_each(|piece| encoder.add_original_shard(piece))?;
        black_box(encoder.encode()?.recovery(0));
        bytes += stripe.len();
    }
    Ok(bytes as f64 / 1e6 / began.elapsed().as_secs_f64())
}
