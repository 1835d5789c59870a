//! Writes by add-only callers. They become conditional writes, so the catalog itself prevents a replacement, even in a race.

use slipring_catalog::Condition;
use slipring_model::{Error, ErrorKind};
use slipring_node::accounts::WriteScope;

use crate::error::BlobError;

/// Runs `write` with the client's condition, or with a stricter one if the scope needs that.
pub(crate) async fn within_scope<T, W: Future<Output = Result<T, BlobError>>>(
    scope: WriteScope,
    condition: Condition,
    write: impl FnOnce(Condition) -> W,
) -> Result<T, BlobError> {
    let is_narrowed = scope != WriteScope::Full && condition != Condition::Absent;
    if is_narrowed && condition != Condition::None {
        return Err(forbidden());
    }
    match write(if is_narrowed { Condition::Absent } else { condition }).await {
        Err(BlobError::Condition) if is_narrowed => Err(forbidden()),
        outcome => outcome,
    }
}

fn forbidden() -> BlobError {
    let message =
        "an add-only key or token must not replace a blob; nothing was changed: choose another name";
    Error::new(ErrorKind::Forbidden, message).into()
}
