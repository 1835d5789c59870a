//! Reads from a target which moments of a cluster it can restore.

use slipring_node::backup_schedule::{BucketWindow, Window, WindowGap};

use crate::archive::Archive;
use crate::error::Error;
use crate::manifest::Cover;
use crate::timeline::{Timeline, merge_covers};

/// The window that the key of the archive opens. It reads only manifests, so damage in other files does not show.
pub(crate) fn read(archive: &Archive, cluster: &str, now_ms: u64) -> Result<Window, Error> {
    archive.target.check_exists()?;
    let timeline = Timeline::read(archive)?;
    let read_backup = |id: &str| {
        let backup = archive.manifest(id)?;
        let complete_ms = backup.summary.partial.is_none().then_some(backup.summary.started_ms);
        Ok((backup.summary.cluster == cluster).then(|| (complete_ms, timeline.covers(&backup))))
    };
    let mut window =
        Window { read_ms: Some(now_ms), problems: timeline.problems.clone(), ..Window::default() };
    let mut covers = Vec::new();
    for (_, backup) in Archive::read_each(archive.ids()?, read_backup)? {
        match backup {
            Ok(Some((complete_ms, own))) => {
                window.backups_ms.extend(complete_ms);
                covers.extend(own);
            }
            // It belongs to another cluster, or has another key.
            Ok(None) | Err(Error::Refused(_)) => {}
            Err(damage) => window.problems.push(damage.to_string()),
        }
    }
    window.backups_ms.sort_unstable();
    window.buckets = by_bucket(covers);
    Ok(window)
}

fn by_bucket(covers: Vec<Cover>) -> Vec<BucketWindow> {
    let mut buckets: Vec<BucketWindow> = Vec::new();
    for Cover { bucket, from_ms, until_ms, .. } in merge_covers(covers) {
        match buckets.last_mut() {
            Some(last) if last.bucket == bucket => {
                last.gaps.push(WindowGap { from_ms: last.until_ms, until_ms: from_ms });
                last.until_ms = until_ms;
            }
            _ => buckets.push(BucketWindow { bucket, from_ms, until_ms, gaps: Vec::new() }),
        }
    }
    buckets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_lie_between_the_covers_of_one_bucket() {
        let covers = [("b", 1, 2), ("a", 40, 50), ("a", 10, 20), ("a", 15, 25), ("a", 26, 30)];
        let covers =
            covers.map(|(bucket, from_ms, until_ms)| Cover { bucket: bucket.to_owned(), from_ms, until_ms });
        let gaps = vec![WindowGap { from_ms: 30, until_ms: 40 }];
        assert_eq!(
            by_bucket(covers.into()),
            [
                BucketWindow { bucket: "a".to_owned(), from_ms: 10, until_ms: 50, gaps },
                BucketWindow { bucket: "b".to_owned(), from_ms: 1, until_ms: 2, gaps: Vec::new() },
            ]
        );
    }
}
