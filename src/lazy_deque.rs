//! A queue that takes only a pointer until its first element, which keeps idle groups small.

use std::collections::VecDeque;

#[derive(Debug)]
pub(crate) struct LazyDeque<T>(Option<Box<Elements<T>>>);

#[derive(Debug)]
struct Elements<T>(VecDeque<T>);

impl<T> Default for LazyDeque<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> LazyDeque<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |elements| elements.0.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn front(&self) -> Option<&T> {
        self.0.as_ref()?.0.front()
    }

    pub(crate) fn back(&self) -> Option<&T> {
        self.0.as_ref()?.0.back()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.0.iter().flat_map(|elements| &elements.0)
    }

    pub(crate) fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut T> {
        self.0.iter_mut().flat_map(|elements| &mut elements.0)
    }

    pub(crate) fn clear(&mut self) {
        self.retain(|_| false);
    }

    pub(crate) fn retain(&mut self, keeps: impl FnMut(&T) -> bool) {
        if let Some(elements) = &mut self.0 {
            elements.0.retain(keeps);
        }
    }

    pub(crate) fn push_back(&mut self, element: T) {
        let made = || Box::new(Elements(VecDeque::new()));
        self.0.get_or_insert_with(made).0.push_back(element);
    }

    pub(crate) fn pop_front(&mut self) -> Option<T> {
        self.0.as_mut()?.0.pop_front()
    }

    /// Removes the first element that `matches`, if there is one.
    pub(crate) fn remove_first(&mut self, matches: impl FnMut(&T) -> bool) -> Option<T> {
        let elements = &mut self.0.as_mut()?.0;
        elements.remove(elements.iter().position(matches)?)
    }

    /// Frees the memory of an empty queue.
    pub(crate) fn release_memory(&mut self) {
        self.0.take_if(|elements| elements.0.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_queue_gives_its_memory_back() {
        let mut queue = LazyDeque::default();
        (1..=3).for_each(|element| queue.push_back(element));
        assert_eq!(queue.remove_first(|element| *element > 1), Some(2));
        queue.release_memory();
        assert_eq!((queue.len(), queue.front()), (2, Some(&1)));
        assert_eq!(
            [(); 3].map(|()| queue.pop_front()),
            [Some(1), Some(3), None]
        );
        queue.release_memory();
        assert!(queue.is_empty() && queue.0.is_none());
    }
}
