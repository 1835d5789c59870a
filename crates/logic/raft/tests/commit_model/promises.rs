//! What must hold in each state. These checks know the programs and the results, and nothing of locks or clocks.

use stateright::{Model, Property};

use crate::protocol::{Action, KEY_COUNT, Phase, Scene, State, each};

pub(crate) const ATOMIC: &str = "a commit writes each of its keys once, and an abort none";
pub(crate) const SERIAL: &str = "an order of the commits explains all reads, and respects real time";
pub(crate) const WHOLE_BACKUP: &str = "a backup has whole transactions, and all that they have seen";
pub(crate) const PROGRESS: &str = "all transactions can commit, and leave nothing behind";

impl Model for Scene {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.start()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::Split);
        actions.extend((0..self.programs.len()).flat_map(|at| [Action::Advance(at), Action::Forget(at)]));
        for shard in 0..state.shards.len() {
            actions.extend([Action::Elect(shard), Action::Save(shard)]);
            for transaction in 0..self.programs.len() {
                actions.push(Action::Vote { transaction, shard });
                actions.push(Action::End { transaction, shard });
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        self.step(&mut next, action).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ATOMIC, is_atomic),
            Property::always(SERIAL, |scene, state| has_serial_order(scene, state, &mut Vec::new())),
            Property::always(WHOLE_BACKUP, has_whole_backup),
            Property::sometimes(PROGRESS, |scene: &Self, state: &State| {
                committed(state).filter(|transaction| state.prepared(*transaction) == 0).count()
                    == scene.programs.len()
            }),
        ]
    }
}

fn committed(state: &State) -> impl Iterator<Item = usize> {
    (0..state.transactions.len()).filter(|at| state.transactions[*at].phase == Phase::Committed)
}

fn writers(state: &State, key: usize) -> Vec<usize> {
    state.writes[key].iter().map(|(writer, _)| *writer).collect()
}

fn is_atomic(scene: &Scene, state: &State) -> bool {
    scene.programs.iter().enumerate().all(|(transaction, program)| {
        each(program.writes).all(|key| {
            let applied = writers(state, key).iter().filter(|writer| **writer == transaction).count();

            match state.transactions[transaction].phase {
                Phase::Committed => applied + usize::from(state.prepared(transaction) >> key & 1) == 1,
                _ => applied == 0,
            }
        })
    })
}

/// Tries each order that begins with these transactions.
fn has_serial_order(scene: &Scene, state: &State, order: &mut Vec<usize>) -> bool {
    let writers_in = |order: &[usize], key: usize| -> Vec<usize> {
        order.iter().copied().filter(|writer| scene.programs[*writer].writes >> key & 1 == 1).collect()
    };
    let left: Vec<usize> = committed(state).filter(|transaction| !order.contains(transaction)).collect();
    if left.is_empty() {
        return (0..KEY_COUNT).all(|key| writers_in(order, key).starts_with(&writers(state, key)));
    }
    left.into_iter().any(|next| {
        let transaction = &state.transactions[next];
        let fits = transaction.follows.iter().all(|earlier| order.contains(earlier))
            && (0..KEY_COUNT)
                .all(|key| transaction.seen[key].is_none_or(|seen| seen == writers_in(order, key).len()));
        order.push(next);
        let is_found = fits && has_serial_order(scene, state, order);
        order.pop();
        is_found
    })
}

fn has_whole_backup(scene: &Scene, state: &State) -> bool {
    let Some(saved) = scene.restored(state) else { return true };
    committed(state).all(|transaction| {
        let is_saved = |key: usize| saved[key].contains(&transaction);
        let writes = scene.programs[transaction].writes;
        let seen = state.transactions[transaction].seen;
        !each(writes).any(is_saved)
            || each(writes).all(is_saved)
                && (0..KEY_COUNT).all(|key| seen[key].is_none_or(|seen| seen <= saved[key].len()))
    })
}
