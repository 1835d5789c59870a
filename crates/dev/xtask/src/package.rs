//! The files of a release, in `target/packages`: an archive with the binary, its manual and its service; the list of its
//! libraries; and checksums.
//!
//! The folders of the archive are those of `/usr/local`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use xtask::shell::{output, root, run_in, run_with};
use xtask::{build, tools};

use crate::sbom;
use crate::sources::{self, SOURCES};

const BINARY: &str = "bin/slipring";
const MANUAL: &str = "share/man/man1";

/// Files of the repository, and their places in the archive.
const FILES: [(&str, &str); 7] = [
    ("LICENSE", "share/doc/slipring/LICENSE"),
    ("README.md", "share/doc/slipring/README.md"),
    ("SECURITY.md", "share/doc/slipring/SECURITY.md"),
    ("packaging/systemd/slipring.env", "share/doc/slipring/slipring.env"),
    ("packaging/systemd/slipring.service", "lib/systemd/system/slipring.service"),
    ("packaging/systemd/sysusers.conf", "lib/sysusers.d/slipring.conf"),
    ("packaging/systemd/tmpfiles.conf", "lib/tmpfiles.d/slipring.conf"),
];

/// Shells, and the places of their completion scripts.
const SHELLS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/slipring"),
    ("fish", "share/fish/vendor_completions.d/slipring.fish"),
    ("zsh", "share/zsh/site-functions/_slipring"),
];

/// Packages this binary, or builds one. It must have every source of addresses. Returns the path of the archive.
pub(crate) fn run(binary: Option<PathBuf>) -> Result<PathBuf> {
    let binary = binary.map_or_else(build_with_profile, |path| Ok(std::path::absolute(path)?))?;
    sources::check_binary(&binary)?;
    let release = output(text(&binary)?, &["-V"])?.trim().replace(' ', "-");
    let target = of_compiler("host")?;
    let name = format!("{release}-{target}");
    let folder = root().join("target/packages");
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    fill(&folder.join(&name), &binary)?;
    pack(&folder, &name)?;
    std::fs::write(folder.join(format!("{name}.cdx.json")), sbom::of(&SOURCES.join(","), &target)?)?;
    run_in(&folder, "sh", &["-c", "sha256sum slipring-* > SHA256SUMS"], &[])?;
    println!("the release is in {}", folder.display());
    Ok(folder.join(format!("{name}.tar.gz")))
}

/// Builds the binary twice: the first one counts its branches under load, and these counts guide the second build.
fn build_with_profile() -> Result<PathBuf> {
    let merger = tools::profile_merger(&of_compiler("LLVM version")?)?;
    tools::REDIS.install()?;
    let (counts, profile) = (root().join("target/counts"), root().join("target/slipring.profdata"));
    if counts.exists() {
        std::fs::remove_dir_all(&counts)?;
    }
    let counting = compile("profile-generate", &counts)?;
    run_with(text(&build::for_tests("slipring-bench")?)?, &["train", text(&counting)?], &[])?;
    output(text(&merger)?, &["merge", "--output", text(&profile)?, text(&counts)?])
        .context("cannot merge the counts")?;
    compile("profile-use", &profile)
}

/// Builds with only this option for the compiler. With a named target, build scripts do not get it.
fn compile(option: &str, path: &Path) -> Result<PathBuf> {
    let flags = format!("-C{option}={}", text(path)?);
    let target = of_compiler("host")?;
    let features = SOURCES.join(",");
    let package = ["--package", "slipring", "--features", &features, "--target", &target];
    let line = [&["build", "--locked", "--profile", "dist", "--target-dir=target"], &package[..]].concat();
    run_with("cargo", &line, &[("CARGO_ENCODED_RUSTFLAGS", &flags)])?;
    Ok(root().join("target").join(target).join("dist/slipring"))
}

/// A field of the compiler's description.
fn of_compiler(field: &str) -> Result<String> {
    let description = output("rustc", &["-vV"])?;
    let value = description.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(": "));
    value.map(str::to_owned).with_context(|| format!("`rustc -vV` names no {field}"))
}

/// Copies and generates all files of the archive.
fn fill(tree: &Path, binary: &Path) -> Result<()> {
    let place = |inner: &str| -> Result<PathBuf> {
        let path = tree.join(inner);
        std::fs::create_dir_all(path.parent().context("it is in a folder")?)?;
        Ok(path)
    };
    std::fs::copy(binary, place(BINARY)?)?;
    for (file, inner) in FILES {
        std::fs::copy(root().join(file), place(inner)?).with_context(|| format!("cannot copy {file}"))?;
    }
    for (shell, inner) in SHELLS {
        std::fs::write(place(inner)?, output(text(binary)?, &["completions", shell])?)?;
    }
    output(text(binary)?, &["man", text(&tree.join(MANUAL))?]).map(drop)
}

/// Replaces the folder by an archive, which is the same for the same files and the same commit.
fn pack(folder: &Path, name: &str) -> Result<()> {
    let time = format!("--mtime=@{}", output("git", &["log", "-1", "--format=%ct"])?.trim());
    let archive = format!("{name}.tar.gz");
    let owner = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mode=u=rwX,go=rX"];
    let line = [&["--use-compress-program=gzip -n", "-cf", &archive, &time], &owner[..], &[name]].concat();
    run_in(folder, "tar", &line, &[])?;
    Ok(std::fs::remove_dir_all(folder.join(name))?)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not text", path.display()))
}
