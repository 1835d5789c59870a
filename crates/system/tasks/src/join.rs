//! Waits for many futures at once, as the functions of `futures` with these names do.
//!
//! Those compile two copies of each caller's future and a set of wakers for its type. Here all callers share one set, for the price
//! of an allocation for each future.

use std::convert::Infallible;
use std::pin::Pin;

use futures::FutureExt;
use futures::future::{BoxFuture, TryMaybeDone};

use crate::Boxed;

/// The outputs of all futures, in their order.
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> Boxed<'a, Vec<T>> {
    let futures = futures.into_iter().map(|future| future.map(Ok::<T, Infallible>).boxed()).collect();
    Boxed::new(collect(futures).map(|Ok(outputs)| outputs))
}

/// The outputs of all futures in their order, or the first error. An error drops the other futures.
pub fn try_join_all<'a, T: Send + 'a, E: Send + 'a>(
    futures: impl IntoIterator<Item = impl Future<Output = Result<T, E>> + Send + 'a>,
) -> Boxed<'a, Result<Vec<T>, E>> {
    Boxed::new(collect(futures.into_iter().map(FutureExt::boxed).collect()))
}

async fn collect<T: Send, E>(futures: Vec<BoxFuture<'_, Result<T, E>>>) -> Result<Vec<T>, E> {
    let mut slots: Vec<_> = futures.into_iter().map(TryMaybeDone::Future).collect();
    let mut erased: Vec<&mut (dyn Future<Output = Result<(), E>> + Send + Unpin)> = Vec::new();
    for slot in &mut slots {
        erased.push(slot);
    }
    futures::future::try_join_all(erased).await?;
    let outputs = slots.iter_mut().map(|slot| Pin::new(slot).take_output());
    Ok(outputs.map(|output| output.expect("each future has succeeded")).collect())
}

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;

    use super::*;

    #[test]
    fn outputs_keep_their_order_whichever_ends_first() {
        for count in [0, 3, 100] {
            let (senders, receivers): (Vec<_>, Vec<_>) = (0..count).map(|_| oneshot::channel()).unzip();
            let mut joined = join_all(receivers);
            for (number, sender) in senders.into_iter().enumerate().rev() {
                assert!((&mut joined).now_or_never().is_none());
                sender.send(number).unwrap();
            }
            assert_eq!(joined.now_or_never().unwrap(), Vec::from_iter((0..count).map(Ok)));
        }
    }

    #[test]
    fn error_drops_the_other_futures() {
        let (failing, first) = oneshot::channel::<()>();
        let (waiting, second) = oneshot::channel();
        drop(failing);
        assert!(try_join_all([first, second]).now_or_never().unwrap().is_err());
        assert!(waiting.is_canceled());
    }
}
