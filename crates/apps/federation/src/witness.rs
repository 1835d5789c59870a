//! The way of audit logs to their witnesses. The logs decide the questions, and the federation proves the members.

use std::sync::{Arc, Weak};

use slipring_model::{ClusterId, Error};
use slipring_names::Member;
use slipring_node::Node;
use slipring_tasks::Boxed;

use crate::federation::{Federation, Witness};
use crate::install::federation_of;
use crate::message::{self, Answer, Question};
use crate::store::outdated;

/// The other clusters of a federation, as witnesses.
pub struct Witnesses(Arc<Federation>);

impl Witnesses {
    /// Those of a node. `None` if it has no federation.
    #[must_use]
    pub fn of(node: &Node) -> Option<Self> {
        federation_of(node).ok().map(Self)
    }

    /// Passes the checkpoints of other clusters to `witness`. Only the first call has an effect.
    pub fn answer_with(&self, witness: Weak<dyn Witness>) {
        self.0.witness.get_or_init(|| witness);
    }

    /// The other members to which this node has a link.
    #[must_use]
    pub fn linked(&self) -> Vec<u32> {
        let Some(state) = self.0.store.copy() else { return Vec::new() };
        let is_linked = |member: &Member| {
            state.is_linked(state.seat(), *member) && self.0.proposals.is_linked(state.seat(), *member)
        };
        state.others().filter(is_linked).map(|member| member.0).collect()
    }

    /// Asks the witness of a member. The question takes the second link, so that a slow witness delays no vote.
    pub fn ask(&self, member: u32, question: String) -> Boxed<'_, Result<String, Error>> {
        Boxed::new(async move {
            let state = self
                .0
                .store
                .copy()
                .filter(|state| state.is_linked(state.seat(), Member(member)))
                .ok_or_else(outdated)?;
            match self
                .0
                .proposals
                .remotes
                .get(state.seat(), Member(member))
                .ask_long(&Question::Witness(question))
                .await?
            {
                Answer::Witness(answer) => Ok(answer),
                _ => Err(message::unexpected()),
            }
        })
    }
}

impl Federation {
    pub(crate) async fn cosign(&self, cluster: ClusterId, question: String) -> Result<Answer, Error> {
        let witness = self
            .witness
            .get()
            .and_then(Weak::upgrade)
            .ok_or_else(|| Error::unavailable("the node is no witness"))?;
        Ok(Answer::Witness(witness.cosign(cluster, question).await))
    }
}
