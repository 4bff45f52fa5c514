//! Decides whether the order of a collection is part of its value, which `serde` does not say.
//!
//! A wrong "yes" would make correct replicas differ. Order therefore counts only for a known type, and only if that
//! value is *stored* in the state: a `Serialize` implementation may collect a hash set into a temporary `Vec`. A field is
//! stored if its parent is, and if it is not on the stack of the running serialization.

use std::{any::type_name, hint::black_box, ptr};

/// The crates whose collections pass their stored elements to the serializer.
const CRATES: [&str; 16] = [
    "alloc",
    "std",
    "imbl",
    "im",
    "rpds",
    "indexmap",
    "hashbrown",
    "hashlink",
    "linked_hash_map",
    "ahash",
    "dashmap",
    "slab",
    "smallvec",
    "arrayvec",
    "tinyvec",
    "serde_json",
];
const ORDERED: [&str; 15] = [
    "Vec",
    "VecDeque",
    "LinkedList",
    "Vector",
    "GenericVector",
    "List",
    "Queue",
    "Stack",
    "IndexMap",
    "IndexSet",
    "LinkedHashMap",
    "LinkedHashSet",
    "SmallVec",
    "ArrayVec",
    "TinyVec",
];
/// These serialize as the value that they contain.
const WRAPPERS: [&str; 8] = ["Box", "Arc", "Rc", "Cow", "RefCell", "Mutex", "RwLock", "Reverse"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Order {
    #[default]
    Ignored,
    Significant,
    /// The fields of a struct.
    Named,
    /// The name of a variant.
    Variant,
}

/// Which elements of an open array or map are stored.
#[derive(Clone, Copy)]
pub(super) enum Stored {
    None,
    OutsideStack,
    All,
}

pub(super) struct Tracker {
    /// The type of the current value, if it is stored.
    current: Option<&'static str>,
    /// Where the stack of the serialization begins.
    base: usize,
}

impl Tracker {
    pub(super) const OFF: Self = Self { current: None, base: 0 };

    /// Runs `serialize` for a state of type `T`.
    #[inline(never)]
    pub(super) fn run<T, R>(serialize: &mut dyn FnMut(Self) -> R) -> R {
        let marker = 0_u8;
        let tracker =
            Self { current: Some(type_name::<T>()), base: ptr::from_ref(black_box(&marker)).addr() };
        // Inlining it would put its temporaries on either side of the marker.
        black_box(serialize)(tracker)
    }

    pub(super) fn enter<T: ?Sized>(&mut self, value: &T, stored: Stored) {
        let name = type_name::<T>();
        let is_stored = match stored {
            Stored::None => false,
            // `serde` derives this struct of references to a variant's fields.
            Stored::OutsideStack => {
                !self.is_on_stack(ptr::from_ref(value).addr()) || name.contains("__AdjacentlyTagged")
            }
            Stored::All => true,
        };
        self.current = is_stored.then_some(name);
    }

    #[inline(never)]
    fn is_on_stack(&self, address: usize) -> bool {
        let marker = 0_u8;
        let top = ptr::from_ref(black_box(&marker)).addr();
        (top.min(self.base)..=top.max(self.base)).contains(&address)
    }

    /// For a struct, a tuple, a variant or an option.
    pub(super) const fn fields(&self) -> Stored {
        if self.current.is_some() { Stored::OutsideStack } else { Stored::None }
    }

    pub(super) fn sequence(&self) -> (Order, Stored) {
        match self.current.and_then(collection) {
            Some(name) if name == "Value" || ORDERED.contains(&name) => (Order::Significant, Stored::All),
            Some(_) => (Order::Ignored, Stored::All),
            None => (Order::Ignored, Stored::None),
        }
    }

    pub(super) fn map(&self, length: Option<usize>) -> (Order, Stored) {
        match self.current.and_then(collection) {
            Some(name) if ORDERED.contains(&name) => (Order::Significant, Stored::All),
            Some(_) => (Order::Ignored, Stored::All),
            // A struct with a flattened field.
            None if length.is_none() => (Order::Ignored, self.fields()),
            None => (Order::Ignored, Stored::None),
        }
    }
}

pub(super) fn is_hash_set<T>() -> bool {
    collection(type_name::<T>()) == Some("HashSet")
}

/// The short name of a known collection.
fn collection(name: &str) -> Option<&str> {
    let name = name.trim_start_matches('&');
    let (path, arguments) = name.split_once('<').unwrap_or((name, ""));
    let (owner, _) = path.split_once(':')?;
    let (_, short) = path.rsplit_once(':')?;
    if matches!(owner, "core" | "alloc" | "std") && WRAPPERS.contains(&short) {
        let inner = arguments.trim_start_matches("'_, ").trim_end_matches('>');
        return if inner.starts_with('[') { Some("Vec") } else { collection(inner) };
    }
    CRATES.contains(&owner).then_some(short)
}
