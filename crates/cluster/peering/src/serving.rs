//! Decides whether this node may serve its copies, and reports the reason if it may not.

use slipring_model::{Error, NodeId};
use slipring_ring::Layout;

use crate::peering::Peering;

impl Peering {
    /// Whether this node may serve its copies: the cluster counts on it, and its disk does not hang.
    #[must_use]
    #[inline(always)]
    pub fn may_serve(&self) -> bool {
        self.is_agreed() && !self.stalls.is_disk_hung()
    }

    /// Whether the cluster counts on this node. It must have agreed to its start, and the node's clock must be compared. A
    /// node that is the only member needs neither. A dispute always prevents it.
    #[must_use]
    #[inline(always)]
    pub fn is_agreed(&self) -> bool {
        let is_agreed = self.starts.is_agreed() && self.time.is_compared() || self.is_only_member();
        is_agreed && !self.disputes.has_any()
    }

    /// Whether this node may answer its own clients from copies that promise no fresh reads, with or without the cluster's agreement.
    #[must_use]
    pub fn may_serve_alone(&self) -> bool {
        self.starts.allows_alone()
            && !self.disputes.has_any()
            && !self.stalls.is_disk_hung()
            && self.tasks.end_reason().is_none()
    }

    /// Tells the operator about the writes that are stranded because the cluster refuses this start. An earlier start may have
    /// accepted them.
    pub fn report_lone_writes(&self) {
        if self.starts.is_lone() {
            tracing::error!(
                "the cluster refuses this node, so it never gets the writes that this node has accepted alone, if there are \
                 any: repeat them on a member"
            );
        }
    }

    fn is_only_member(&self) -> bool {
        self.layout.borrow().as_ref().is_some_and(|layout| layout.nodes().len() == 1)
    }

    /// Checks that this node may serve its copies.
    ///
    /// # Errors
    /// `Unavailable`: it may not, with the reason.
    pub fn check_may_serve(&self) -> Result<(), Error> {
        if self.may_serve() {
            return Ok(());
        }
        self.check_undisputed()?;
        self.check_disk()?;
        Err(Error::unavailable(
            "the cluster has not agreed to this node's start yet; use another node, or try again later",
        ))
    }

    /// Checks that the disk does not hang.
    ///
    /// # Errors
    /// `Unavailable`: it hangs.
    pub fn check_disk(&self) -> Result<(), Error> {
        match self.stalls.is_disk_hung() {
            true => Err(Error::unavailable(
                "the disk of this node hangs, so it serves no copy; use another node, and check the disk",
            )),
            false => Ok(()),
        }
    }

    /// The reason why this node serves no client although the cluster agreed to its start: another cluster, or the
    /// claim of a member.
    #[must_use]
    pub fn dispute(&self) -> Option<String> {
        self.disputes.rival().or_else(|| self.disputes.first())
    }

    /// Checks that there is no dispute.
    ///
    /// # Errors
    /// `Unavailable`: there is a dispute.
    #[inline]
    pub fn check_undisputed(&self) -> Result<(), Error> {
        match self.disputes.has_any().then(|| self.dispute()).flatten() {
            Some(dispute) => Err(Error::unavailable(format!("this node answers no client: {dispute}"))),
            None => Ok(()),
        }
    }

    /// Stops serving copies, because a member claims that this node must not serve them.
    pub fn was_claimed(&self, by: NodeId, reason: &str) {
        if self.disputes.note_claim(by, reason)
            && let Err(error) = self.check_undisputed()
        {
            tracing::error!("{}", error.message);
            self.report_lone_writes();
        }
    }

    /// Compares the claims of members with a new layout of this node's group.
    pub(crate) fn review_claims(&self, layout: &Layout) {
        if self.disputes.review(layout) {
            tracing::info!(
                "the members with claims against this node are given up; it answers clients again"
            );
        }
    }
}
