//! The use of an invitation, in the document of the cluster that has made it.
//!
//! Several requests of one attempt to join may be under way at once, and the newcomer stops asking at the first refusal.
//!
//! Invariant: after a final refusal, no request of that attempt uses the invitation.

use slipring_model::{Error, ErrorKind};

use crate::state::{Issued, State};

/// The most refused attempts that an invitation remembers. Each of them is a command of an operator.
const REFUSED_MAX: usize = 16;

/// Gives an invitation to an attempt, or confirms that it has it.
pub(crate) fn redeem(state: &mut State, hash: [u8; 32], attempt: u64, now_ms: u64) -> Result<(), Error> {
    let can_invite = check_inviter(state);
    let issued = state.place.invitations.iter_mut().find(|issued| issued.hash == hash);
    let issued =
        issued.ok_or_else(|| forbidden("is not known here, or a rotation of the authority has ended it"))?;
    if issued.ended_ms.is_some() {
        return Err(forbidden("was used, and then a rotation of the authority or a refusal has ended it"));
    }
    can_invite.map_err(|_| forbidden("is from a cluster that is leaving its federation"))?;
    match issued.used_by {
        Some(user) if user != attempt => return Err(forbidden("was used already")),
        None if issued.expires_ms <= now_ms => return Err(forbidden("has expired")),
        None if issued.refused.contains(&attempt) => {
            let message =
                "the inviting cluster has refused this attempt: read the reason in its log, and join again";
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        _ => issued.used_by = Some(attempt),
    }
    Ok(())
}

/// Keeps further requests of an attempt from using an invitation. Returns `false` if one has used it already.
pub(crate) fn refuse(state: &mut State, hash: [u8; 32], attempt: u64, now_ms: u64) -> bool {
    let Some(issued) = state.place.invitations.iter_mut().find(|issued| issued.hash == hash) else {
        return true;
    };
    if issued.used_by == Some(attempt) {
        issued.ended_ms.get_or_insert(now_ms);
        return false;
    }
    if issued.used_by.is_none() && !issued.refused.contains(&attempt) {
        issued.refused.push(attempt);
        issued.refused.drain(..issued.refused.len().saturating_sub(REFUSED_MAX));
    }
    true
}

/// Whether a newcomer ends its attempt after this answer.
pub(crate) fn is_refusal(error: &Error) -> bool {
    matches!(error.kind, ErrorKind::Forbidden | ErrorKind::Invalid | ErrorKind::Conflict)
}

/// The time at which an invitation has ended that this attempt has used.
pub(crate) fn ended_ms(state: &State, hash: [u8; 32], attempt: u64) -> Option<u64> {
    let is_it = |issued: &&Issued| issued.hash == hash && issued.used_by == Some(attempt);
    state.place.invitations.iter().find(is_it)?.ended_ms
}

/// The answer in place of a refusal that is not final yet.
pub(crate) fn unsettled(reason: &str) -> Error {
    Error::unavailable(format!("{reason}; but another request of this attempt may still succeed"))
}

pub(crate) fn check_inviter(state: &State) -> Result<(), Error> {
    state.voting_seat()?;
    let message = "this cluster is joining or leaving a federation; nothing was changed: wait for the end";
    match state.joining.is_some() || state.place.is_leaving {
        true => Err(Error::new(ErrorKind::Conflict, message)),
        false => Ok(()),
    }
}

pub(crate) fn forbidden(problem: &str) -> Error {
    Error::new(
        ErrorKind::Forbidden,
        format!("the invitation {problem}: make a new one with `slipring federation invite`"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: [u8; 32] = [7; 32];
    const EXPIRES_MS: u64 = 100;

    fn inviter() -> State {
        let mut state = State::new(1);
        let issued = Issued {
            hash: HASH,
            expires_ms: EXPIRES_MS,
            used_by: None,
            ended_ms: None,
            refused: Vec::new(),
            needs_new_region: false,
        };
        state.place.invitations.push(issued);
        state
    }

    #[test]
    fn refusal_binds_its_attempt_and_no_other() {
        let mut state = inviter();
        // The later request finds the invitation expired. The earlier one has read the clock in time.
        assert!(refuse(&mut state, HASH, 1, EXPIRES_MS));
        assert!(redeem(&mut state, HASH, 1, EXPIRES_MS - 1).is_err_and(|error| is_refusal(&error)));
        assert_eq!(redeem(&mut state, HASH, 2, EXPIRES_MS - 1), Ok(()));
        assert!(refuse(&mut state, HASH, 1, EXPIRES_MS));
        assert_eq!(redeem(&mut state, HASH, 2, EXPIRES_MS), Ok(()));
    }

    #[test]
    fn refusal_after_a_use_is_not_final_and_ends_the_invitation() {
        let mut state = inviter();
        assert_eq!(redeem(&mut state, HASH, 1, 5), Ok(()));
        assert!(!refuse(&mut state, HASH, 1, 6) && !refuse(&mut state, HASH, 1, 7));
        assert_eq!(ended_ms(&state, HASH, 1), Some(6));
        assert!(redeem(&mut state, HASH, 1, 5).is_err());
    }

    #[test]
    fn stored_invitation_without_refusals_opens() {
        let stored =
            serde_json::json!({ "hash": HASH, "expires_ms": EXPIRES_MS, "used_by": null, "ended_ms": null });
        assert_eq!(serde_json::from_value(stored).ok(), inviter().place.invitations.pop());
    }

    #[test]
    fn invitation_remembers_only_the_latest_refusals() {
        let mut state = inviter();
        assert!((0..100).all(|attempt| refuse(&mut state, HASH, attempt, 5)));
        let refused = state.place.invitations.first().map(|issued| issued.refused.clone());
        assert_eq!(refused, Some((100 - REFUSED_MAX as u64..100).collect()));
    }
}
