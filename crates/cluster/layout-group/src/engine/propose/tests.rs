//! Commands that may get into the log, on a leader without other members.

use std::sync::Arc;

use super::*;
use crate::engine::encoding::{decode, encode};
use crate::engine::messages::Parcel;
use crate::engine::sample::{Network, Note, Notes, PATIENCE, database, node, plain};
use crate::engine::store::Store;

/// The answer of the leader to a member that forwards a command.
async fn forwarded(group: &Group<Notes>, command: Note) -> Answer<Notes> {
    let call = Call::<Notes>::Propose { command, deadline_ms: 5_000 };
    let lineage = group.peers.ancestry.current();
    let parcel = Parcel { group: "notes".to_owned(), lineage, call };
    let answer = group.answer(encode(&parcel)).await.expect("it answers");
    decode(&answer).expect("it can be read")
}

#[tokio::test(start_paused = true)]
async fn refused_guarded_commands_stay_out_of_the_log() {
    let network = Network::default();
    let database = database();
    let (group, _) = network.start(&database, "notes", 1, Arc::new(network.clone())).await;
    group.found((node(1), 1), Vec::new()).await.expect("it founds");
    let unique = || Note::Unique("a".to_owned());
    assert_eq!(group.propose(unique(), PATIENCE).await, Ok(Ok(1)));
    let refused = || Err("a is there".to_owned());
    assert_eq!(group.propose(unique(), PATIENCE).await, Ok(refused()));
    assert_eq!(group.propose_leading(unique(), PATIENCE).await, Ok(refused()));
    assert!(matches!(forwarded(&group, unique()).await, Answer::Proposed(outcome) if outcome == refused()));
    assert!(matches!(forwarded(&group, plain("a")).await, Answer::Proposed(Ok(2))));
    let entries = Store::new(database, "notes").entries::<Notes>(..).expect("the log can be read");
    let command = |payload| match payload {
        openraft::EntryPayload::Normal(Proposal::Change(command)) => Some(*command),
        _ => None,
    };
    let commands: Vec<Note> = entries.into_iter().filter_map(|entry| command(entry.payload)).collect();
    assert_eq!(commands, [unique(), plain("a")]);
}
