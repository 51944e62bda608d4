//! Commands with an output type of their own.

use raft_actor::BatchStateMachine;
use raft_actor_client::error::ErrorKind;

use crate::{error::Error, handle::Handle, idempotency_key::IdempotencyKey, kind::Kind};

/// One kind of command, for [`Handle::call`]. `O` is the state machine's type for all outputs.
///
/// [`commands!`](crate::commands) implements it. A program that keeps its enums implements it by hand,
/// together with `From` for its type of commands.
pub trait Call<O> {
    /// What this command returns.
    type Output;

    /// Returns `None` for the output of another kind of command.
    fn take_output(output: O) -> Option<Self::Output>;
}

impl<K: Kind<Machine = M>, M: BatchStateMachine> Handle<K> {
    /// Does the same as [`Handle::write`], and returns the command's own output type.
    ///
    /// # Errors
    ///
    /// The same as [`Handle::write`]. Also `Unknown` for the output of another kind of command.
    pub async fn call<C: Call<M::Output> + Into<M::Command>>(&self, command: C) -> Result<C::Output, Error> {
        own_output::<C, _>(self.write(command.into()).await?)
    }

    /// Does the same as [`Handle::write_once`], and returns the command's own output type.
    ///
    /// # Errors
    ///
    /// The same as [`Handle::write_once`]. Also `Unknown` for the output of another kind of command.
    pub async fn call_once<C: Call<M::Output> + Into<M::Command>>(
        &self,
        key: impl Into<Option<IdempotencyKey>>,
        user: impl AsRef<[u8]>,
        command: C,
    ) -> Result<C::Output, Error> {
        own_output::<C, _>(self.write_once(key, user, command.into()).await?)
    }
}

fn own_output<C: Call<O>, O>(output: O) -> Result<C::Output, Error> {
    let message: &str = "the write has returned the output of another kind of command; check its effect";
    C::take_output(output).ok_or_else(|| Error::new(ErrorKind::Unknown, message))
}

/// Declares each command with its fields, its output type and its function.
///
/// ```
/// use raft_service::{Error, Position, Service, StateMachine, commands};
///
/// #[derive(PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Counter(u64);
///
/// commands! {
///     enum Command;
///     enum Output;
///     fn apply(&mut Counter) -> Output;
///
///     Add { amount: u64 } -> u64 = add;
/// }
///
/// fn add(counter: &mut Counter, _: Position, Add { amount }: Add) -> u64 {
///     counter.0 = counter.0.saturating_add(amount);
///     counter.0
/// }
///
/// impl StateMachine for Counter {
///     type Command = Command;
///     type Output = Output;
///
///     fn apply(&mut self, at: Position, command: Command) -> Output {
///         command.apply(self, at)
///     }
/// }
///
/// async fn increment(raft: Service<Counter>) -> Result<u64, Error> {
///     raft.call(Add { amount: 1 }).await
/// }
/// ```
///
/// Each command becomes a struct that implements [`Call`], and a variant of both enums. All of them derive
/// `Clone`, `Debug`, `PartialEq`, `Serialize` and `Deserialize`, so the program needs the crate `serde`.
///
/// For a store, write `fn apply(&mut Transaction) -> StoreResult<Output>`. Each function then returns a
/// `StoreResult` of its output type. The method `is_err` of the outputs is true for each `Err` among those
/// types, and suits `Store::is_refusal`.
#[macro_export]
macro_rules! commands {
    (
        $(#[$commands_attribute:meta])* $visibility:vis enum $commands:ident;
        $(#[$outputs_attribute:meta])* $outputs_visibility:vis enum $outputs:ident;
        fn $apply:ident(&mut $state:ty) -> $result:ty;
        $(
            $(#[$attribute:meta])*
            $name:ident { $($(#[$field_attribute:meta])* $field:ident: $type:ty),* $(,)? }
                -> $output:ty = $function:path;
        )+
    ) => {
        #[derive(Clone, Debug, PartialEq, ::serde::Serialize, ::serde::Deserialize)]
        $(#[$commands_attribute])*
        $visibility enum $commands { $(#[allow(missing_docs)] $name($name)),+ }

        #[derive(Clone, Debug, PartialEq, ::serde::Serialize, ::serde::Deserialize)]
        $(#[$outputs_attribute])*
        $outputs_visibility enum $outputs { $(#[allow(missing_docs)] $name($output)),+ }

        impl $outputs {
            /// Returns whether the output of the command is a `Result` with an error.
            #[allow(dead_code)]
            $outputs_visibility fn is_err(&self) -> bool {
                #[allow(unused_imports)]
                use $crate::internal::NoResult as _;
                match self {
                    $($outputs::$name(output) => $crate::internal::OwnOutput(output).is_err()),+
                }
            }
        }

        impl $commands {
            /// Calls the function of this command.
            $visibility fn $apply(self, state: &mut $state, at: $crate::Position) -> $result {
                match self {
                    $($commands::$name(command) => <$result as $crate::internal::Applied<$outputs>>::wrap(
                        $outputs::$name,
                        $function(state, at, command),
                    )),+
                }
            }
        }

        $(
            #[derive(Clone, Debug, PartialEq, ::serde::Serialize, ::serde::Deserialize)]
            $(#[$attribute])*
            $visibility struct $name { $($(#[$field_attribute])* $visibility $field: $type),* }

            impl ::core::convert::From<$name> for $commands {
                fn from(command: $name) -> $commands {
                    $commands::$name(command)
                }
            }

            impl $crate::Call<$outputs> for $name {
                type Output = $output;

                #[allow(irrefutable_let_patterns)]
                fn take_output(output: $outputs) -> ::core::option::Option<$output> {
                    let $outputs::$name(output) = output else { return ::core::option::Option::None };
                    ::core::option::Option::Some(output)
                }
            }
        )+
    };
}
