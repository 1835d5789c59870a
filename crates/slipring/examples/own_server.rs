//! The whole command line of `slipring`, with one more service: `cargo run --example own_server -- start`.

use std::process::ExitCode;

use slipring_example_scores::SCORES;

fn main() -> ExitCode {
    slipring::main_with(|builder| builder.service(&SCORES))
}
