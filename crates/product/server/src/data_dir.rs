//! Claims the data directory of a node, and shows the progress of its migration.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use slipring_client::output::note;
use slipring_core::host::Settings;
use slipring_migrate::Migrated;
use slipring_storage::{DataDir, FORMAT};

/// Without a terminal, the time between two lines about the progress.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Locks the data directory, and migrates it if it has an earlier format.
pub(crate) fn claim(settings: &Settings) -> anyhow::Result<DataDir> {
    let path = &settings.data;
    if let Some(file) = path.ancestors().skip(1).find(|parent| parent.is_file()) {
        anyhow::bail!(
            "{} is a file, so it cannot contain the data directory; set another one with --data",
            file.display()
        );
    }
    let style =
        ProgressStyle::with_template("{bar:30} {human_pos} of at most {human_len} records, {eta} left")?;
    let mut shown: Option<(ProgressBar, Instant)> = None;
    let report = &mut |Migrated { records, records_max, is_resumed }| {
        let (bar, last_line) = shown.get_or_insert_with(|| {
            let step = if is_resumed { "continuing the interrupted migration of" } else { "migrating" };
            note!(
                "slipring: {step} {} to format {FORMAT}; if the node stops before the end, start it again",
                path.display()
            );
            (ProgressBar::new(records_max).with_style(style.clone()), Instant::now())
        });
        bar.set_position(records);
        if bar.is_hidden() && last_line.elapsed() >= LINE_INTERVAL {
            note!("slipring: migrated {records} of at most {records_max} records");
            *last_line = Instant::now();
        }
    };
    let claimed = slipring_migrate::claim(path, settings.disk_key()?.as_ref(), report);
    if let Some((bar, _)) = shown {
        let records = bar.position();
        bar.finish_and_clear();
        if claimed.is_ok() {
            note!("slipring: migrated {records} records");
        }
    }
    Ok(claimed?)
}
