//! The arguments that the library accepts as keys and values.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

/// Text or bytes, as a key or a value. An owned one is moved, and a borrowed one is copied.
///
/// `Into<Bytes>` would accept only references that live for ever.
pub trait IntoBytes {
    /// Returns the bytes.
    fn into_bytes(self) -> Bytes;
}

impl<T: AsRef<[u8]> + ?Sized> IntoBytes for &T {
    #[inline]
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_ref())
    }
}

impl<const N: usize> IntoBytes for [u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

impl IntoBytes for Cow<'_, str> {
    fn into_bytes(self) -> Bytes {
        self.into_owned().into()
    }
}

impl IntoBytes for Cow<'_, [u8]> {
    fn into_bytes(self) -> Bytes {
        self.into_owned().into()
    }
}

impl IntoBytes for Bytes {
    #[inline(always)]
    fn into_bytes(self) -> Bytes {
        self
    }
}

macro_rules! moved {
    ($($owned:ty),+) => {$(
        impl IntoBytes for $owned {
            #[inline]
            fn into_bytes(self) -> Bytes {
                self.into()
            }
        }
    )+};
}

moved!(BytesMut, String, Vec<u8>, Box<[u8]>);
