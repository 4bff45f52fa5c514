//! Forwarding of all `StateMachine` methods to an inner machine.

use alloc::boxed::Box;

use super::interface::StateMachine;

/// Implements the methods of [`StateMachine`] by forwarding them to a field, including the methods that later
/// releases add. List those that you implement yourself after `except`.
///
/// ```
/// use bytes::Bytes;
/// use paxos::{Chosen, MachineError, StateMachine, forward_state_machine};
///
/// struct Counted<M> {
///     machine: M,
///     commands: usize,
/// }
///
/// impl<M: StateMachine> StateMachine for Counted<M> {
///     forward_state_machine!(self.machine, except apply);
///
///     fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
///         self.commands += chosen.commands.len();
///         self.machine.apply(chosen, replies)
///     }
/// }
/// # #[cfg(feature = "testing")] {
///
/// let wrap = |machine| Counted { machine, commands: 0 };
/// paxos::testing::state_machine::check_wrapper(wrap, b"a command", b"a query").unwrap();
/// # }
/// ```
///
/// The node reaches some behavior through several methods, so override them together. A listed method that
/// you do not implement keeps the trait's default.
///
/// | If the wrapper | list |
/// |---|---|
/// | changes commands | `apply`, `may_be_slow`, `packing` |
/// | changes queries or their answers | `query`, `try_query`, `query_may_be_slow`, `reader`, `freeze_reader` |
/// | has replicated state of its own | `snapshot`, `restore`, `persistent`, `digest`, `freeze_digest` |
#[macro_export]
macro_rules! forward_state_machine {
    ($this:ident $(. $field:tt)+ $(, except $($method:ident),+)? $(,)?) => {
        $crate::forward_state_machine!(@methods $this, $this $(. $field)+, [$($($method)+)?]);
    };
    // The other rules are private. `self` is passed as `$this`, because macro hygiene would hide ours from `$inner`.
    (@methods $this:ident, $inner:expr, $except:tt) => {
        $crate::forward_state_machine! { @unless applied $except
            fn applied(&$this) -> $crate::Slot {
                $crate::StateMachine::applied(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless apply $except
            fn apply(
                &mut $this,
                chosen: $crate::Chosen<'_>,
                replies: &mut ::std::vec::Vec<$crate::internal::Bytes>,
            ) -> ::core::result::Result<(), $crate::MachineError> {
                $crate::StateMachine::apply(&mut $inner, chosen, replies)
            }
        }
        $crate::forward_state_machine! { @unless query $except
            fn query(&$this, query: $crate::internal::Bytes) -> $crate::internal::Bytes {
                $crate::StateMachine::query(&$inner, query)
            }
        }
        $crate::forward_state_machine! { @unless snapshot $except
            fn snapshot(
                &$this,
            ) -> ::core::result::Result<::std::boxed::Box<dyn $crate::SnapshotSource>, $crate::MachineError> {
                $crate::StateMachine::snapshot(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless restore $except
            fn restore(
                &mut $this,
                upto: $crate::Slot,
                from: &mut dyn ::std::io::Read,
            ) -> ::core::result::Result<(), $crate::MachineError> {
                $crate::StateMachine::restore(&mut $inner, upto, from)
            }
        }
        $crate::forward_state_machine! { @unless try_query $except
            fn try_query(
                &$this,
                query: $crate::internal::Bytes,
            ) -> ::core::result::Result<$crate::internal::Bytes, $crate::QueryError> {
                $crate::StateMachine::try_query(&$inner, query)
            }
        }
        $crate::forward_state_machine! { @unless health $except
            fn health(&$this) -> ::core::result::Result<(), $crate::MachineError> {
                $crate::StateMachine::health(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless persistent $except
            fn persistent(&mut $this) -> ::core::option::Option<&mut dyn $crate::Persistent> {
                $crate::StateMachine::persistent(&mut $inner)
            }
        }
        $crate::forward_state_machine! { @unless reaches $except
            fn reaches(&$this) -> $crate::Slot {
                $crate::StateMachine::reaches(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless may_block $except
            fn may_block(&$this) -> bool {
                $crate::StateMachine::may_block(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless may_be_slow $except
            fn may_be_slow(&$this, command: &[u8]) -> bool {
                $crate::StateMachine::may_be_slow(&$inner, command)
            }
        }
        $crate::forward_state_machine! { @unless query_may_be_slow $except
            fn query_may_be_slow(&$this, query: &[u8]) -> bool {
                $crate::StateMachine::query_may_be_slow(&$inner, query)
            }
        }
        $crate::forward_state_machine! { @unless reader $except
            fn reader(&$this) -> ::core::option::Option<::std::sync::Arc<dyn $crate::ParallelReader>> {
                $crate::StateMachine::reader(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless freeze_reader $except
            fn freeze_reader(&$this) -> ::core::option::Option<::std::sync::Arc<dyn $crate::ParallelReader>> {
                $crate::StateMachine::freeze_reader(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless digest $except
            fn digest(&$this) -> ::core::option::Option<u64> {
                $crate::StateMachine::digest(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless freeze_digest $except
            fn freeze_digest(&$this) -> ::core::option::Option<::std::boxed::Box<dyn $crate::DigestSource>> {
                $crate::StateMachine::freeze_digest(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless freeze_contents $except
            fn freeze_contents(&$this) -> ::core::option::Option<::std::boxed::Box<dyn $crate::comparison::Contents>> {
                $crate::StateMachine::freeze_contents(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless digest_is_stable $except
            fn digest_is_stable(&$this) -> bool {
                $crate::StateMachine::digest_is_stable(&$inner)
            }
        }
        $crate::forward_state_machine! { @unless packing $except
            fn packing(&$this) -> $crate::internal::Packing {
                $crate::StateMachine::packing(&$inner)
            }
        }
    };
    // Expands to the method unless its name is in the list. A macro can compare names only with literal rules.
    (@unless applied [applied $($rest:ident)*] $($method:tt)*) => {};
    (@unless apply [apply $($rest:ident)*] $($method:tt)*) => {};
    (@unless query [query $($rest:ident)*] $($method:tt)*) => {};
    (@unless snapshot [snapshot $($rest:ident)*] $($method:tt)*) => {};
    (@unless restore [restore $($rest:ident)*] $($method:tt)*) => {};
    (@unless try_query [try_query $($rest:ident)*] $($method:tt)*) => {};
    (@unless health [health $($rest:ident)*] $($method:tt)*) => {};
    (@unless persistent [persistent $($rest:ident)*] $($method:tt)*) => {};
    (@unless reaches [reaches $($rest:ident)*] $($method:tt)*) => {};
    (@unless may_block [may_block $($rest:ident)*] $($method:tt)*) => {};
    (@unless may_be_slow [may_be_slow $($rest:ident)*] $($method:tt)*) => {};
    (@unless query_may_be_slow [query_may_be_slow $($rest:ident)*] $($method:tt)*) => {};
    (@unless reader [reader $($rest:ident)*] $($method:tt)*) => {};
    (@unless freeze_reader [freeze_reader $($rest:ident)*] $($method:tt)*) => {};
    (@unless digest [digest $($rest:ident)*] $($method:tt)*) => {};
    (@unless freeze_digest [freeze_digest $($rest:ident)*] $($method:tt)*) => {};
    (@unless freeze_contents [freeze_contents $($rest:ident)*] $($method:tt)*) => {};
    (@unless digest_is_stable [digest_is_stable $($rest:ident)*] $($method:tt)*) => {};
    (@unless packing [packing $($rest:ident)*] $($method:tt)*) => {};
    (@unless $name:ident [$other:ident $($rest:ident)*] $($method:tt)*) => {
        $crate::forward_state_machine! { @unless $name [$($rest)*] $($method)* }
    };
    (@unless $name:ident [] $($method:tt)*) => { $($method)* };
}

#[deny(clippy::missing_trait_methods, reason = "proves that the macro forwards every method")]
impl<M: StateMachine + ?Sized> StateMachine for Box<M> {
    crate::forward_state_machine!(@methods self, **self, []);
}
