//! Finds the global buckets that no longer get the writes of the other clusters, and so may serve keys that were deleted there.
//!
//! The node stays ready, because its local buckets are sound and its clients may have no other cluster. It only tells its operator.

use std::collections::BTreeMap;
use std::time::Duration;

use slipring_model::BucketId;

use super::{Global, globals};

/// A node that has heard no other cluster for this long may have been removed without learning of it.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The reason why a global bucket is stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Staleness {
    /// This cluster was removed from its federation, or has lost votes.
    Excluded,
    /// The bucket has another history than in other clusters, and this copy seems to be the outdated one.
    OtherHistory,
    /// No other cluster answers.
    CutOff,
}

/// What this node knows of a bucket in another cluster.
#[derive(Clone, Copy)]
struct OtherCopy {
    silence: Duration,
    /// Its rounds of the purge, if it has another history.
    rounds_apart: Option<u64>,
}

impl Global {
    /// Sentences for the operator on the stale global buckets of this node, each with their names and the next step.
    #[must_use]
    pub fn alerts(&self) -> Vec<String> {
        let mut names = BTreeMap::<Staleness, Vec<String>>::new();
        for known in globals(&self.local.view()) {
            if let Some(staleness) = self.staleness(known.bucket.id) {
                names.entry(staleness).or_default().push(format!("\"{}\"", known.bucket.name));
            }
        }
        names.into_iter().map(|(staleness, names)| staleness.alert(&names)).collect()
    }

    pub(super) fn staleness(&self, bucket: BucketId) -> Option<Staleness> {
        let view = self.local.view();
        if view.layout.is_excluded_from_federation() {
            return Some(Staleness::Excluded);
        }
        let now = self.local.now();
        let mut others = Vec::new();
        for neighbour in self.neighbours() {
            let rounds_apart = neighbour.with_outbox(bucket, |outbox| outbox.rounds_apart).flatten();
            others.push(OtherCopy { silence: neighbour.silence(now), rounds_apart });
        }
        judge(view.layout.lineage(bucket)?.rounds, &others)
    }
}

/// The staleness of a copy with `own_rounds` rounds of the purge, in a cluster that is a member.
fn judge(own_rounds: u64, others: &[OtherCopy]) -> Option<Staleness> {
    // Both sides see that the histories differ. An old copy has fewer rounds. A cluster that has stood alone may have more, but
    // then it differs from the majority.
    let apart: Vec<u64> = others.iter().filter_map(|other| other.rounds_apart).collect();
    let clusters = others.len() + 1;
    if apart.iter().any(|rounds| *rounds >= own_rounds) || apart.len() > clusters / 2 {
        return Some(Staleness::OtherHistory);
    }
    let shortest_silence = others.iter().map(|other| other.silence).min()?;
    (shortest_silence > SILENCE_MAX).then_some(Staleness::CutOff)
}

impl Staleness {
    fn alert(self, names: &[String]) -> String {
        let subject = match names {
            [name] => format!("the global bucket {name} is"),
            _ => format!("the global buckets {} are", names.join(", ")),
        };
        let (cause, step) = match self {
            Self::Excluded => (
                "this cluster was removed from its federation, or runs on an old copy of its data",
                "send its clients to another cluster, save its writes with `slipring export --unsent`, and let it join again \
                 with a new invitation",
            ),
            Self::OtherHistory => (
                "other clusters have another history, as after a restore or a time apart",
                "compare the copies that `slipring federation status` names; in the cluster with the outdated copy, save the keys \
                 that you need and run `slipring bucket delete NAME`",
            ),
            Self::CutOff => (
                "no other cluster has answered for over a minute",
                "see `slipring federation status` here, and check in another cluster whether this one is still a member",
            ),
        };
        format!("{subject} stale, because {cause}. Reads may return keys that were deleted elsewhere: {step}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN_STEP: OtherCopy = OtherCopy { silence: Duration::ZERO, rounds_apart: None };
    const SILENT: OtherCopy = OtherCopy { silence: Duration::from_secs(61), rounds_apart: None };

    fn apart(rounds: u64) -> OtherCopy {
        OtherCopy { rounds_apart: Some(rounds), ..IN_STEP }
    }

    #[test]
    fn old_copy_is_stale_and_the_current_ones_are_not() {
        assert_eq!(judge(1, &[apart(5)]), Some(Staleness::OtherHistory));
        assert_eq!(judge(1, &[apart(5), SILENT]), Some(Staleness::OtherHistory));
        assert_eq!(judge(5, &[apart(1)]), None);
        assert_eq!(judge(5, &[apart(1), IN_STEP]), None);
    }

    #[test]
    fn copy_that_went_on_alone_is_stale() {
        assert_eq!(judge(9, &[apart(5), apart(5)]), Some(Staleness::OtherHistory));
        assert_eq!(judge(5, &[apart(5)]), Some(Staleness::OtherHistory));
    }

    #[test]
    fn only_the_silence_of_all_others_counts() {
        assert_eq!(judge(5, &[SILENT, SILENT]), Some(Staleness::CutOff));
        assert_eq!(judge(5, &[SILENT, IN_STEP]), None);
        assert_eq!(judge(5, &[]), None);
    }

    #[test]
    fn alert_names_every_bucket() {
        let alert = Staleness::Excluded.alert(&["a".to_owned(), "b".to_owned()]);
        assert!(alert.starts_with("the global buckets a, b are stale"), "{alert}");
    }
}
