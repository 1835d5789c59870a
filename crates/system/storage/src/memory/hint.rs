//! Tells the processor that memory is read soon. Unlike a read, this does not delay the next instructions.

use branches::prefetch_read_data;

/// The usual size of a line of the processor's cache.
const LINE_BYTES: usize = 64;

/// Loads the given number of cache lines, from the start of `data` on. They may end behind it.
#[inline]
pub(super) fn hint<T: ?Sized>(data: &T, lines: usize) {
    let begin = std::ptr::from_ref(data).cast::<u8>();
    (0..lines).for_each(|line| prefetch_read_data::<u8, 0>(begin.wrapping_add(line * LINE_BYTES)));
}

/// Loads `data` into the processor's cache, without a wait.
#[inline]
pub fn hint_all<T: ?Sized>(data: &T) {
    let bytes = size_of_val(data);
    hint(data, bytes.div_ceil(LINE_BYTES));
    prefetch_read_data::<u8, 0>(std::ptr::from_ref(data).cast::<u8>().wrapping_add(bytes.saturating_sub(1)));
}
