//! Checks of the acknowledgements that a request asks for in place of those of its bucket.

use slipring_model::{Error, ErrorKind};
use slipring_replica::Place;
use slipring_service::Access;

use crate::call::CallOptions;

/// Checks that the replicas of a key can give the acknowledgements that a request asks for.
///
/// # Errors
/// `Invalid`: the bucket never has that many replicas. `Unavailable`: the key currently has fewer.
pub(crate) fn check_acks(
    options: &CallOptions,
    access: Access,
    (replicas, place): (u8, &Place),
) -> Result<(), Error> {
    for (name, asked, matters) in [
        ("read_acks", options.read_acks, access != Access::BlindWrite),
        ("write_acks", options.write_acks, access != Access::Read),
    ] {
        let Some(asked) = asked else { continue };
        if !(1..=replicas).contains(&asked) {
            let message = format!(
                "{name} is {asked}, and must be 1 to {replicas}, the copies of each key; nothing was done"
            );
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        let copies = place.copies();
        if matters && asked > copies {
            return Err(Error::unavailable(format!(
                "{name} is {asked}, and the key has {copies} copies now; nothing was done: ask for fewer, or \
                 add nodes and try again when `slipring status` shows the copies"
            )));
        }
    }
    Ok(())
}

/// Checks that a strong bucket, which commits with a majority, gives a write the acknowledgements that it asks for.
///
/// # Errors
/// `Invalid`: the write asks for more.
pub(crate) fn check_majority(options: &CallOptions, access: Access, place: &Place) -> Result<(), Error> {
    let majority = place.copies() / 2 + 1;
    match options.write_acks {
        Some(asked) if asked > majority && access != Access::Read => Err(Error::new(
            ErrorKind::Invalid,
            format!(
                "write_acks is {asked}, and this strong bucket acknowledges a write when {majority} copies have it; nothing \
                 was done: ask for fewer, or give the bucket more replicas"
            ),
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use slipring_samples::place;

    use super::*;

    fn kind(read_acks: Option<u8>, write_acks: Option<u8>, access: Access) -> Option<ErrorKind> {
        let options = CallOptions { read_acks, write_acks, ..CallOptions::default() };
        check_acks(&options, access, (3, &place(&[1, 2], None))).err().map(|error| error.kind)
    }

    #[test]
    fn acks_beyond_the_number_of_copies_are_refused() {
        for (asked, expected) in [
            (0, Some(ErrorKind::Invalid)),
            (1, None),
            (2, None),
            (3, Some(ErrorKind::Unavailable)),
            (4, Some(ErrorKind::Invalid)),
            (255, Some(ErrorKind::Invalid)),
        ] {
            assert_eq!(kind(Some(asked), None, Access::Read), expected, "{asked}");
            assert_eq!(kind(None, Some(asked), Access::BlindWrite), expected, "{asked}");
            assert_eq!(kind(Some(asked), None, Access::ReadModifyWrite), expected, "{asked}");
            assert_eq!(kind(None, Some(asked), Access::ReadModifyWrite), expected, "{asked}");
        }
        assert_eq!(kind(None, Some(3), Access::Read), None, "a read writes nothing");
        assert_eq!(kind(None, None, Access::ReadModifyWrite), None);
    }

    #[test]
    fn strong_write_cannot_ask_for_more_than_a_majority() {
        let nodes = [1, 2, 3, 4, 5];
        for (copies, most) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            let place = place(&nodes[..copies], None);
            for asked in 1..=5 {
                let options = CallOptions { write_acks: Some(asked), ..CallOptions::default() };
                assert_eq!(check_majority(&options, Access::BlindWrite, &place).is_ok(), asked <= most);
                assert!(check_majority(&options, Access::Read, &place).is_ok());
            }
        }
    }

    #[test]
    fn smaller_replica_set_counts_during_a_move() {
        let options = CallOptions { write_acks: Some(2), ..CallOptions::default() };
        let (one, two, three) = (&[1][..], &[1, 2][..], &[1, 2, 3][..]);
        for (old, next, is_refused) in [(two, three, false), (one, three, true), (three, one, true)] {
            let checked = check_acks(&options, Access::BlindWrite, (3, &place(old, Some(next))));
            assert_eq!(checked.is_err(), is_refused, "{old:?} {next:?}");
        }
    }
}
