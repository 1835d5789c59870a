//! Keeps a small program small: the libraries of `slipring-core` without features, and the cost of a program that uses it.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::Args;
use xtask::build::NO_FLAGS;
use xtask::shell::{output, root, run_in};

use crate::release::{self, LAST_RELEASE};

/// The crate for embedding.
pub(crate) const CORE: &str = "slipring-core";

/// The packages that only a feature may add.
const HEAVY: &[&str] = &[
    "axum",
    "clap",
    "fjall",
    "flate2",
    "hickory-resolver",
    "hyper",
    "idna",
    "kube",
    "libp2p",
    "mimalloc",
    "mlua",
    "prost",
    "slipring-backup",
    "slipring-blobs",
    "slipring-federation",
    "slipring-http",
    "slipring-interchange",
    "slipring-logs",
    "slipring-redis",
    "slipring-telemetry",
    "toml",
    "tonic",
    "tracing-subscriber",
    "zookeeper-client",
];

const EXAMPLE: &str = "examples/embedded/src/main.rs";
/// The measured program idles before this call of the example, and then saves its memory figures.
const SHUTDOWN: &str = "node.shutdown()";
const IDLE: &str = r#"tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    std::fs::write("status", std::fs::read("/proc/self/status")?)?;
    "#;

const CPU_SHARE_GOAL: f64 = 0.5;
const IDLE_MIB_GOAL: f64 = 30.0;

#[derive(Args)]
pub(crate) struct Options {
    /// Build with Cargo's profile `release` instead of `dev`.
    #[arg(long)]
    release: bool,
    /// Compare with `slipring` of this commit.
    #[arg(long, value_name = "COMMIT", default_value = LAST_RELEASE.commit)]
    against: String,
}

struct Cost {
    crates: usize,
    /// User and system time of a cold build.
    cpu_s: f64,
    idle_mib: f64,
}

/// Fails if the crate for embedding needs a heavy package without any feature.
pub(crate) fn check_libraries() -> Result<()> {
    let packages = packages(&["--package", CORE, "--no-default-features"])?;
    let is_needed = |name: &&&str| packages.iter().any(|package| package.split(' ').next() == Some(**name));
    let heavy: Vec<_> = HEAVY.iter().filter(is_needed).collect();
    ensure!(
        heavy.is_empty(),
        "{CORE} needs {heavy:?} without any feature; `cargo tree -p {CORE} -e normal,build -i NAME` shows why"
    );
    Ok(())
}

/// Builds and runs the example on both crates, and prints its costs. Fails if it misses a goal.
pub(crate) fn measure(options: &Options) -> Result<()> {
    let profile = if options.release { "release" } else { "dev" };
    let small = cost(&root(), CORE, "crates/core", profile)?;
    let whole = cost(&release::unpack(&options.against)?, "slipring", "crates/slipring", profile)?;

    println!(
        "\n{:<30} {:>7} {:>12} {:>9}",
        format!("profile {profile}"),
        "crates",
        "build CPU s",
        "idle MiB"
    );
    for (name, cost) in [(CORE, &small), (&format!("slipring at {}", options.against), &whole)] {
        println!("{name:<30} {:>7} {:>12.0} {:>9.1}", cost.crates, cost.cpu_s, cost.idle_mib);
    }
    let share = small.cpu_s / whole.cpu_s;
    println!("the build takes {share:.2} of the CPU time");

    // Without optimization, the pages of the program's own code count for much of its memory.
    let is_small = !options.release || small.idle_mib <= IDLE_MIB_GOAL;
    ensure!(
        share <= CPU_SHARE_GOAL && is_small,
        "the goals are {CPU_SHARE_GOAL} of the CPU time, and {IDLE_MIB_GOAL} MiB in a release build"
    );
    Ok(())
}

/// Builds the example outside the checkout, where none of its profiles and flags applies. The timings of Cargo are kept in `target`.
fn cost(checkout: &Path, package: &str, folder: &str, profile: &str) -> Result<Cost> {
    let program = tempfile::tempdir()?;
    let program = program.path();
    let library = checkout.join(folder);
    let manifest = format!(
        r#"[package]
name = "program"
edition = "2024"

[dependencies]
slipring = {{ package = "{package}", path = "{}", default-features = false }}
tokio = {{ version = "1", features = ["macros", "rt-multi-thread", "time"] }}
"#,
        library.display()
    );
    std::fs::create_dir(program.join("src"))?;
    std::fs::write(program.join("src/main.rs"), source()?)?;
    std::fs::write(program.join("Cargo.toml"), manifest)?;
    std::fs::copy(checkout.join("Cargo.lock"), program.join("Cargo.lock"))?;
    // This also downloads the libraries, so the build does not.
    let packages = packages(&["--manifest-path", &program.join("Cargo.toml").to_string_lossy()])?;

    // Cargo compiles a dependency from a path incrementally, but not one from git or a registry.
    let variables = [NO_FLAGS, ("CARGO_INCREMENTAL", "0"), ("RUSTC_WRAPPER", "")];
    let line = ["build", "--quiet", "--timings", "--target-dir=target", "--profile", profile];
    let before_s = children_cpu_s()?;
    run_in(program, "cargo", &line, &variables)?;
    let cpu_s = children_cpu_s()? - before_s;
    let timings = root().join(format!("target/timings-{package}-{profile}.html"));
    std::fs::create_dir_all(root().join("target"))?;
    std::fs::copy(program.join("target/cargo-timings/cargo-timing.html"), timings)?;

    let binary = program.join("target").join(profile.replace("dev", "debug")).join("program");
    let mut idle_mib = 0.0_f64;
    // The first run after the link maps fewer pages of the binary than all later ones, which users get.
    for _ in 0..2 {
        let folder = tempfile::tempdir()?;
        run_in(folder.path(), &binary.to_string_lossy(), &[], &[])?;
        idle_mib = idle_mib.max(resident_mib(&std::fs::read_to_string(folder.path().join("status"))?)?);
    }
    Ok(Cost { crates: packages.len() - 1, cpu_s, idle_mib })
}

/// The example, for a library with the name `slipring`, and with a pause before its end.
fn source() -> Result<String> {
    let example = std::fs::read_to_string(root().join(EXAMPLE))?.replace("slipring_core::", "slipring::");
    let (before, after) =
        example.split_once(SHUTDOWN).with_context(|| format!("{EXAMPLE} lacks {SHUTDOWN}"))?;
    Ok([before, IDLE, SHUTDOWN, after].concat())
}

/// The name and the version of each package that a build compiles.
fn packages(selection: &[&str]) -> Result<BTreeSet<String>> {
    let tree = output("cargo", &[&["tree", "--edges=normal,build", "--prefix=none"], selection].concat())?;
    Ok(tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

/// The user and system time of all children that have ended, with their descendants.
fn children_cpu_s() -> Result<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(')').context("/proc/self/stat has no name")?;
    // These are `cutime` and `cstime`, the fields 16 and 17 in proc(5).
    let ticks = fields.split_whitespace().skip(13).take(2).map(str::parse::<f64>).sum::<Result<f64, _>>()?;
    Ok(ticks / output("getconf", &["CLK_TCK"])?.trim().parse::<f64>()?)
}

fn resident_mib(status: &str) -> Result<f64> {
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
    Ok(kib.context("the status has no VmRSS")?.trim().parse::<f64>()? / 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measured_program_idles_before_its_shutdown() -> Result<()> {
        assert!(source()?.contains(&format!("{IDLE}{SHUTDOWN}")));
        Ok(())
    }

    #[test]
    fn resident_memory_is_not_the_peak() -> Result<()> {
        assert_eq!(resident_mib("VmHWM:\t   40960 kB\nVmRSS:\t   20480 kB\n")?.to_string(), "20");
        Ok(())
    }

    #[test]
    fn heavy_packages_exist() -> Result<()> {
        let lock = std::fs::read_to_string(root().join("Cargo.lock"))?;
        for name in HEAVY {
            assert!(lock.contains(&format!("name = \"{name}\"")), "{name}");
        }
        Ok(())
    }
}
