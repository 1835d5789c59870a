//! Operations of one type in one array, so that none needs an allocation of its own.

use std::any::{Any, TypeId};

use bytes::Bytes;
use slipring_service::Access;

use crate::operation::Operation;

/// Operations by their index. The place of one that has left stays empty.
pub(crate) trait List: Any + Send + Sync {
    fn key(&self, index: usize) -> Option<&Bytes>;
    fn get(&mut self, index: usize) -> Option<&mut dyn Operation>;
    /// Moves an operation into a list of its own.
    fn take(&mut self, index: usize) -> Option<Box<dyn List>>;
    fn remove(&mut self, index: usize);
}

/// The type of the operations in a list.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    pub(crate) id: TypeId,
    /// Makes an empty list with room for the given number of operations.
    pub(crate) list: fn(usize) -> Box<dyn List>,
}

/// Chooses the list for one operation.
pub(crate) trait Lists {
    /// The caller must add the operation to the list.
    fn choose(&mut self, access: Access, kind: Kind) -> &mut dyn List;
}

impl Kind {
    pub(crate) fn of<T: Operation + 'static>() -> Self {
        Self { id: TypeId::of::<T>(), list: |room| Box::new(Vec::<Option<T>>::with_capacity(room)) }
    }
}

impl dyn List {
    /// Adds an operation of the kind of this list.
    #[inline(always)]
    pub(crate) fn push<T: Operation + 'static>(&mut self, operation: T) {
        let list = (self as &mut dyn Any).downcast_mut::<Vec<Option<T>>>();
        list.expect("a list has one kind").push(Some(operation));
    }
}

impl<T: Operation + 'static> List for Vec<Option<T>> {
    fn key(&self, index: usize) -> Option<&Bytes> {
        Some(self.as_slice().get(index)?.as_ref()?.key())
    }

    fn get(&mut self, index: usize) -> Option<&mut dyn Operation> {
        Some(self.get_mut(index)?.as_mut()?)
    }

    fn take(&mut self, index: usize) -> Option<Box<dyn List>> {
        Some(Box::new(vec![Some(self.get_mut(index)?.take()?)]))
    }

    fn remove(&mut self, index: usize) {
        self.get_mut(index).into_iter().for_each(|place| *place = None);
    }
}
