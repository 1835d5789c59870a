//! Runs one program of the last release.
//!
//! Those that name other machines or a fixed path, that never return, or that run the simulator are only compiled.

use std::error::Error;
use std::process::ExitCode;

use slipring::prelude::*;

use crate::last;

pub(crate) fn run(program: &str) -> Result<ExitCode, Box<dyn Error>> {
    match program {
        "readme" => last::readme_1::main()?,
        "store" => last::library_1::main()?,
        "server" => return Ok(last::library_4::main()),
        "service" => last::library_6::main()?,
        "functions" => call_functions()?,
        "embedded" => last::embedded::main()?,
        "leaderboard" => last::leaderboard_ports::board_is_ranked_for_every_client(),
        "tickets" => last::tickets::main()?,
        "tickets-v2" => last::tickets_v2::main()?,
        unknown => return Err(format!("there is no program {unknown}").into()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Calls the functions that the manual shows without a `main`.
#[tokio::main]
async fn call_functions() -> Result<(), Box<dyn Error>> {
    use last::scores::{Request, SCORES};

    let node = Node::builder("data").service(&SCORES).start().await?;
    let bucket = node.bucket("default")?;
    assert_eq!(last::library_5::record(&bucket).await?, Some(0));
    last::cluster_api_1::print_users(&bucket).await?;

    let policy = BucketPolicy { service: "scores".to_owned(), ..BucketPolicy::durable() };
    let season = node.create_bucket("season", policy).await?;
    for (player, score) in [("ada", 7), ("grace", 9)] {
        season.call(&SCORES, player, Request::Raise { score }).await?;
    }
    assert_eq!(last::cluster_api_2::total(&season).await?, 16);
    Ok(node.shutdown().await?)
}
