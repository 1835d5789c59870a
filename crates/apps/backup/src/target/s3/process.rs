//! Runs the `credential_process` of a profile.

use std::io::Read;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::access_key::AccessKey;

const OUTPUT_BYTES_MAX: u64 = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The messages of the command go to the standard error of this process.
pub(super) fn run(command: &str, timeout: Duration) -> Result<AccessKey, String> {
    let failed = |error| format!("cannot run credential_process: {error}");
    let mut child = Command::new("/bin/sh")
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let output = child.stdout.take().expect("the output is piped");
    let reader = std::thread::spawn(|| std::io::read_to_string(output.take(OUTPUT_BYTES_MAX)));
    let began = Instant::now();
    while began.elapsed() < timeout {
        match child.try_wait().map_err(failed)? {
            Some(status) if !status.success() => {
                return Err(format!("credential_process has failed with {status}"));
            }
            Some(_) if reader.is_finished() => {
                let text = reader.join().expect("a read does not panic").map_err(failed)?;
                return AccessKey::from_json("credential_process", &text);
            }
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
    child.kill().and_then(|()| child.wait()).map_err(failed)?;
    Err(format!("credential_process did not end within {timeout:?}"))
}
