//! The way of audit logs to their witnesses. The logs decide the questions, and the federation proves the members.

use std::sync::Weak;

use slipring_model::{ClusterId, Error};
use slipring_names::Member;

use crate::federation::{Federation, Witness};
use crate::message::{self, Answer, Question};
use crate::store::outdated;

impl Federation {
    /// Passes the checkpoints of other clusters to `witness`. Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_witness(&self, witness: Weak<dyn Witness>) {
        self.witness.get_or_init(|| witness);
    }

    /// The other members to which this node has a link.
    #[must_use]
    #[doc(hidden)]
    pub fn linked_members(&self) -> Vec<u32> {
        let Some(state) = self.store.copy() else { return Vec::new() };
        let is_linked = |member: &Member| {
            state.is_linked(state.seat(), *member) && self.proposals.is_linked(state.seat(), *member)
        };
        state.others().filter(is_linked).map(|member| member.0).collect()
    }

    /// Asks the witness of a member. The question takes the second link, so that a slow witness delays no vote.
    #[doc(hidden)]
    pub async fn ask_witness(&self, member: u32, question: String) -> Result<String, Error> {
        let state = self
            .store
            .copy()
            .filter(|state| state.is_linked(state.seat(), Member(member)))
            .ok_or_else(outdated)?;
        match self
            .proposals
            .remotes
            .get(state.seat(), Member(member))
            .ask_long(&Question::Witness(question))
            .await?
        {
            Answer::Witness(answer) => Ok(answer),
            _ => Err(message::unexpected()),
        }
    }

    pub(crate) async fn cosign(&self, cluster: ClusterId, question: String) -> Result<Answer, Error> {
        let witness = self
            .witness
            .get()
            .and_then(Weak::upgrade)
            .ok_or_else(|| Error::unavailable("the node is no witness"))?;
        Ok(Answer::Witness(witness.cosign(cluster, question).await))
    }
}
